// Replaces methods on single TypeORM objects, without changing their classes. The guard installs its hooks with it.

/** Replaces a method of this one object. Other objects of the class keep theirs. */
export function override<T extends object, K extends keyof T>(object: T, name: K, method: T[K]): void {
  Object.defineProperty(object, name, { value: method, configurable: true, writable: true });
}

type AnyMethod = (...args: unknown[]) => unknown;

/** Replaces a method. It receives the object, the original method, and the arguments. */
type Replacement<T> = (self: T, original: never, ...args: never[]) => unknown;

/**
 * Replaces methods of objects that are created very often, such as query runners.
 *
 * All objects of a class get the same functions. A new prototype per object would be shorter to write, but V8 would
 * then give each object its own hidden class, which slows down all that TypeORM does with it.
 */
export class MethodLayer<T extends object> {
  /** The replacement for each original method. */
  readonly #replaced = new WeakMap<AnyMethod, AnyMethod>();

  constructor(private readonly replacements: Partial<Record<keyof T, Replacement<T>>>) {}

  putOn<O extends T>(object: O): O {
    for (const name in this.replacements) {
      const original = object[name] as AnyMethod;
      object[name] = (this.#replaced.get(original) ?? this.#replace(original, name)) as O[typeof name];
    }
    return object;
  }

  #replace(original: AnyMethod, name: keyof T): AnyMethod {
    const replacement = this.replacements[name] as (...args: unknown[]) => unknown;
    const replaced = function (this: T, ...args: unknown[]): unknown {
      return replacement(this, original.bind(this), ...args);
    };
    this.#replaced.set(original, replaced);
    return replaced;
  }
}
