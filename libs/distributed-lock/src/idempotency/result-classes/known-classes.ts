// The classes that a result may contain without registration. The Nest module and the TypeORM guard add DataSources,
// and results.ts passes the classes to the serializer.

import { globalSlot } from '../../core/index.js';
import { bsonClassNamed, bsonClassOf } from './bson-values.js';
import { decimalClassNamed, decimalClassOf } from './decimals.js';
import { EntityClasses, type NamedSource } from './entities.js';
import { intervalClassNamed, intervalClassOf } from './intervals.js';
import type { KnownClass } from './known-class.js';

type ErrorClass = (abstract new (...args: never[]) => unknown) & { readonly prototype: unknown };

export interface EntityProvider {
  /**
   * Returns the DataSources whose entities a result may contain. Called again whenever a class is not found, because a
   * DataSource may be initialised late.
   */
  readonly dataSources: () => readonly NamedSource[];
  /** The framework's error classes. A stored transaction error of such a class keeps its class in a rerun. */
  readonly errors?: readonly ErrorClass[];
  /** Called with each class instance in a replayed result, including instances of registered classes. */
  readonly onReplay?: (instance: object) => void;
}

export class KnownClasses {
  /** The classes of the errors that methods have caught from transactions in this process, by their names. */
  readonly caughtErrors = new Map<string, ErrorClass>();
  /** Stands in for the DataSources while the application has none. Only `LockTesting` sets it. */
  fallbackSources: () => readonly NamedSource[] = () => [];
  readonly #providers = new Set<EntityProvider>();
  #entities: EntityClasses | undefined;
  /** The DataSource names and entity lists from which {@link #entities} was built, to detect a change. */
  #inputs: readonly unknown[] = [];

  /** Adds a source of entity and error classes. Returns a function that removes it again. */
  add(provider: EntityProvider): () => void {
    this.#providers.add(provider);
    this.#entities = undefined;
    return () => {
      this.#providers.delete(provider);
      this.#entities = undefined;
      this.#inputs = [];
    };
  }

  get errors(): ErrorClass[] {
    return [...this.#providers].flatMap(({ errors = [] }) => errors);
  }

  classOf(value: object): KnownClass | undefined {
    return (
      decimalClassOf(value) ??
      bsonClassOf(value) ??
      intervalClassOf(value) ??
      this.#entities?.classOf(value) ??
      this.#readEntities().classOf(value)
    );
  }

  named(name: string): KnownClass | undefined {
    return (
      decimalClassNamed(name) ??
      bsonClassNamed(name) ??
      intervalClassNamed(name) ??
      this.#entities?.named(name) ??
      this.#readEntities().named(name)
    );
  }

  noteReplayed(instance: object): void {
    for (const { onReplay } of this.#providers) onReplay?.(instance);
  }

  /**
   * Returns the index of entity classes, and rebuilds it only if a DataSource has changed. A change is detected by the
   * identity of `entityMetadatas`, because each initialization of a DataSource creates a new array.
   */
  #readEntities(): EntityClasses {
    const real = [...this.#providers].flatMap(({ dataSources }) => dataSources());
    const sources = real.length > 0 ? real : this.fallbackSources();
    const inputs = sources.flatMap(({ name, dataSource: { entityMetadatas } }) => [
      name,
      entityMetadatas,
      entityMetadatas.length,
    ]);
    const isSame =
      inputs.length === this.#inputs.length && inputs.every((input, i) => input === this.#inputs[i]);
    if (this.#entities && isSame) return this.#entities;
    this.#inputs = inputs;
    return (this.#entities = new EntityClasses(sources));
  }
}

/**
 * The two objects that identify an application when its entity and error classes are looked up. Its `LockService` and
 * `IdempotencyService` may share `lifecycle`, `fences` or both, so either object finds the same classes.
 */
interface Application {
  readonly lifecycle: object;
  readonly fences?: object | undefined;
}

const byApplication = (globalSlot<WeakMap<object, KnownClasses>>('knownClasses').value ??= new WeakMap());

export function knownClassesOf({ fences, lifecycle }: Application): KnownClasses {
  const existing = (fences && byApplication.get(fences)) ?? byApplication.get(lifecycle);
  if (existing) return existing;
  const created = new KnownClasses();
  for (const key of [fences, lifecycle]) if (key) byApplication.set(key, created);
  return created;
}
