// The decorators with which an application marks an entity as fenced. They store metadata, which
// fenced-entities.ts reads.

import { Column, type DataSource, type EntityMetadata, type EntitySchemaColumnOptions } from 'typeorm';

import {
  readOptions,
  type KeyTemplate,
  LockConfigInvalidError,
  type LockKey,
  lockKey,
} from '../../core/index.js';
import { markTracked } from '../../transaction/index.js';
import { announceWrites } from './write-listeners.js';

/**
 * What happens to a write to a fenced entity that carries no token. In each case there is an event.
 *
 * - `refuse`: it throws `UNFENCED_WRITE`.
 * - `warn`: it passes, with a warning once per call site.
 * - `allow`: it passes.
 */
export type UnfencedWrites = 'refuse' | 'warn' | 'allow';

export const UNFENCED_WRITES: readonly UnfencedWrites[] = ['refuse', 'warn', 'allow'];

/** Options of `@FencedBy`. */
export interface FencedByOptions {
  /** Overrides `unfencedWrites` of `DistributedLockTypeOrmModule.forRoot()` for this entity. */
  readonly unfencedWrites?: UnfencedWrites;
  /**
   * Allows a foreign key rule such as `ON DELETE CASCADE` to change these rows without their lock. The value is a text
   * with your reason, such as `'orders are deleted only when archived'`. Without it, such a rule fails the boot, unless
   * parent and child have the same lock.
   */
  readonly acceptCascades?: string;
}

/** The metadata that the decorators store on a class. Subclasses inherit it with the columns. */
interface FenceNotes {
  readonly fencedBy?: FencedByOptions & { readonly template: KeyTemplate };
  readonly tokenProperty?: string;
}

/** Global symbols, so that two copies of this package can read each other's metadata. */
const FENCED_BY = Symbol.for('nestjs-distributed-lock/fenced-by');
const HAS_GUARD = Symbol.for('nestjs-distributed-lock/has-guard');
const TOKEN_PROPERTY = Symbol.for('nestjs-distributed-lock/token-property');

/** Drivers return a bigint as text. A token is a safe integer, so it can be a number. */
const TOKENS = { from: numberOrNothing, to: (value: unknown) => value };
const TOKEN_COLUMN = { type: 'bigint', default: 0, select: false } as const;

/**
 * Names the lock that protects a row of this entity. If the lock has a newer owner, the database rejects the
 * stale owner's writes.
 *
 * Placeholders are properties of the entity: `<id>`, `<address.city>` of an embedded object, `<invoice.id>`
 * of a relation with a join column. The entity also needs a {@link LockTokenColumn}. Subclasses inherit both.
 *
 * @example
 * // invoice.entity.ts
 *   @ Entity()
 *   @ FencedBy('invoice:<id>')
 *   class Invoice {
 *     @ PrimaryColumn() id: string;
 *     @ Column() status: string;
 *     @ LockTokenColumn() lockToken?: number;
 *   }
 *
 * @throws {LockConfigInvalidError} the template is not usable, or the class has one already
 */
export function FencedBy(key: string | LockKey, given: FencedByOptions = {}): ClassDecorator {
  const options = readOptions('@FencedBy', given, {
    unfencedWrites: UNFENCED_WRITES,
    acceptCascades: 'any',
  });
  const { template } = typeof key === 'string' ? lockKey(key) : key;
  return (target) => {
    if (Object.hasOwn(target, FENCED_BY)) {
      throw new LockConfigInvalidError(
        `${target.name} has two @FencedBy: one lock protects a row, so keep one of them.`,
      );
    }
    announceWrites(template);
    note(target, FENCED_BY, { ...options, template });
  };
}

/**
 * The column with the token of the owner that wrote the row last.
 *
 * It is `bigint NOT NULL DEFAULT 0`, and is read only if you select it. What you write there is ignored, because the token comes from the
 * lock.
 *
 * @example
 * class Invoice {
 *   @ PrimaryColumn() id: string;
 *   @ LockTokenColumn() lockToken?: number;
 * }
 */
export function LockTokenColumn(): PropertyDecorator {
  return (prototype, property) => {
    Column({ ...TOKEN_COLUMN, transformer: { ...TOKENS } })(prototype, property);
    note(prototype.constructor, TOKEN_PROPERTY, property);
  };
}

/**
 * Does what {@link FencedBy} and {@link LockTokenColumn} do, for an `EntitySchema`, which has no class to decorate.
 *
 * @example
 * import { EntitySchema } from 'typeorm';
 *
 * const InvoiceSchema = new EntitySchema({
 *   name: 'invoice',
 *   columns: { id: { type: String, primary: true }, lockToken: lockTokenColumn('invoice:<id>') },
 * });
 *
 * @throws {LockConfigInvalidError} the template is not usable
 */
export function lockTokenColumn(
  key: string | LockKey,
  options: FencedByOptions = {},
): EntitySchemaColumnOptions {
  const { template } = typeof key === 'string' ? lockKey(key) : key;
  const transformer = { ...TOKENS };
  announceWrites(template);
  note(transformer, FENCED_BY, { ...options, template });
  return { ...TOKEN_COLUMN, transformer };
}

/** The fencing metadata of an entity, from its class or its `EntitySchema`. */
export function fenceNotes({ target, columns }: EntityMetadata): FenceNotes {
  const { [FENCED_BY]: byClass, [TOKEN_PROPERTY]: tokenProperty } = notesOn(target);
  const column = columns.find(({ transformer }) => notesOn(transformer)[FENCED_BY] !== undefined);
  return {
    fencedBy: (byClass ?? notesOn(column?.transformer)[FENCED_BY]) as FenceNotes['fencedBy'],
    tokenProperty: (tokenProperty ?? column?.propertyName) as FenceNotes['tokenProperty'],
  };
}

/** Without this mark, the Nest module reports the fenced entities of `dataSource` as unguarded. */
export function noteGuarded(dataSource: DataSource): void {
  Reflect.set(dataSource, HAS_GUARD, true); // a copy gets the mark together with the guard's hooks
  markTracked(dataSource);
}

function notesOn(noted: unknown): Readonly<Record<symbol, unknown>> {
  return noted instanceof Object ? (noted as unknown as Record<symbol, unknown>) : {};
}

/** Stores the value as a static property, so that subclasses inherit it. */
function note(target: object, name: symbol, value: unknown): void {
  Object.defineProperty(target, name, { value });
}

function numberOrNothing(stored: unknown): unknown {
  return stored == null ? stored : Number(stored);
}
