// Compares the lock keys of documents and filters with the keys that a fenced transaction has pinned.

import { inspect } from 'node:util';

import { isLockError, type KeyTemplate, matchKey, renderKey } from '../../core/index.js';
import { type Fields, fieldsOf, listOf } from './collection-writes.js';

const BSON_UUID_SUBTYPE = 4;

/** For each session of a fenced transaction, the keys whose fence documents it has pinned. */
export const pinnedKeys = new WeakMap<object, ReadonlySet<string>>();

/** The documents of one collection that one fenced transaction may change. */
export class DocumentKeys {
  /** Whether the transaction has any lock of the template. */
  readonly hasLock: boolean;
  /** Nobody else sees the documents that the transaction has inserted, so they need no lock. */
  readonly #insertedIds = new Set<string>();

  /** @param fields the path of each placeholder in a document */
  constructor(
    private readonly template: KeyTemplate,
    private readonly fields: readonly string[],
    private readonly pinned: ReadonlySet<string>,
  ) {
    this.hasLock = [...pinned].some((key) => matchKey(template, key));
  }

  get hasInserted(): boolean {
    return this.#insertedIds.size > 0;
  }

  noteInsert(document: Fields): void {
    if (document['_id'] !== undefined) this.#insertedIds.add(idOf(document));
  }

  isInserted(documentOrFilter: Fields): boolean {
    return this.hasInserted && this.#insertedIds.has(idOf(documentOrFilter));
  }

  /** The values of the key. Each comes from the first document that has it, or else from an equality in `filter`. */
  valuesOf(documents: readonly Fields[], filter: Fields = {}): readonly unknown[] {
    return this.fields.map((path) => {
      const values = documents.map((document) => valueAt(document, path));
      const allowed = allowedValues(filter, path);
      return [...values, ...(allowed?.length === 1 ? allowed : [])].find((value) => value !== undefined);
    });
  }

  /** The lock that a document with these values lacks. If they make no key, any lock of the template will do. */
  missingLock(values: readonly unknown[]): string | undefined {
    if (this.#isPinned(values)) return undefined;
    return this.#render(values) ?? (this.hasLock ? undefined : this.template.text);
  }

  /** True if the filter itself proves that it selects only documents that the transaction may change. */
  confines(filter: Fields): boolean {
    const allowed = this.fields.map((path) => allowedValues(filter, path));
    const arePinned = (chosen: readonly unknown[]): boolean =>
      chosen.length === allowed.length
        ? this.#isPinned(chosen)
        : (allowed[chosen.length]?.every((value) => arePinned([...chosen, value])) ?? false);
    const branches = listOf(filter['$or']);
    return (
      arePinned([]) ||
      this.isInserted(filter) ||
      listOf(filter['$and']).some((part) => this.confines(part)) ||
      (branches.length > 0 && branches.every((branch) => this.confines(branch)))
    );
  }

  /** Text may be locked in lower case, which is the right lock if an index ignores case. */
  #isPinned(values: readonly unknown[]): boolean {
    const lowered = values.map((value) => (typeof value === 'string' ? value.toLowerCase() : value));
    return [values, lowered].some((spelling) => this.pinned.has(this.#render(spelling) ?? ''));
  }

  #render(values: readonly unknown[]): string | undefined {
    const { placeholders } = this.template;
    try {
      return renderKey(this.template, (placeholder) => unwrapped(values[placeholders.indexOf(placeholder)]));
    } catch (error) {
      if (isLockError(error)) return undefined;
      throw error;
    }
  }
}

/** The values to which a filter limits a field. Undefined if it lists none. */
function allowedValues(filter: Fields, path: string): readonly unknown[] | undefined {
  const condition = valueAt(filter, path);
  const { $eq, $in } = fieldsOf(condition);
  if ($eq !== undefined) return [$eq];
  if (Array.isArray($in)) return $in as unknown[];
  if (condition !== undefined && !hasOperators(condition)) return [condition];
  return listOf(filter['$and'])
    .map((part) => allowedValues(part, path))
    .find((values) => values !== undefined);
}

function hasOperators(condition: unknown): boolean {
  return Object.keys(fieldsOf(unwrapped(condition)))[0]?.startsWith('$') ?? false;
}

/** A filter or an update may spell any part of a path with dots. */
function valueAt(fields: Fields, path: string): unknown {
  if (fields[path] !== undefined) return fields[path];
  const parent = Object.keys(fields).find((name) => path.startsWith(`${name}.`));
  if (parent === undefined) return undefined;
  return valueAt(fieldsOf(unwrapped(fields[parent])), path.slice(parent.length + 1));
}

interface BsonValue {
  readonly _bsontype?: string;
  readonly sub_type?: number;
  toBSON?(): unknown;
  toUUID?(): unknown;
  toBigInt?(): bigint;
}

/** Mongoose and the driver have several wrappers for one stored value. */
function unwrapped(given: unknown): unknown {
  const value = ((given as BsonValue | undefined)?.toBSON?.() ?? given) as BsonValue | undefined;
  switch (value?._bsontype) {
    case 'Binary':
      return value.sub_type === BSON_UUID_SUBTYPE ? value.toUUID?.() : value;
    case 'Long':
      return value.toBigInt?.();
    case 'Int32':
    case 'Double':
      return Number(value);
    default:
      return value;
  }
}

function idOf(document: Fields): string {
  const id = unwrapped(document['_id']);
  // The driver may read a 64-bit integer as a number.
  return typeof id === 'bigint' ? String(id) : inspect(id, { depth: null });
}
