// Supports MongoDB's values in results, such as `ObjectId` and `Decimal128`, for known-classes.ts. A replica may have to
// revive one before it has seen any, so the class is loaded from the application's packages on first use.

import { property, requireFromApplication } from '../../core/index.js';
import type { KnownClass } from './known-class.js';

type BsonClass = new (...args: unknown[]) => object;
type Fields = Readonly<Record<string, unknown>>;

/** By the name in the record: the package, and the path to its classes. Each may have its own copy of `bson`. */
const SOURCES: Readonly<Record<string, readonly [specifier: string, ...path: string[]]>> = {
  mongoose: ['mongoose', 'Types'],
  mongodb: ['mongodb'],
  bson: ['bson'],
  'mongoose-driver': ['mongoose', 'mongo'],
};

/**
 * By the name in the record: the exported class, and the argument from which its constructor makes an equal value, or a
 * list of arguments. Extended JSON would not do: it loses that a `Long` is unsigned, and turns some `Binary` into `UUID`.
 */
const TYPES: Readonly<Record<string, readonly [exported: string, store: (value: Fields) => unknown]>> = {
  'object-id': ['ObjectId', String],
  'bson-decimal128': ['Decimal128', String],
  'bson-uuid': ['UUID', String],
  'bson-binary': [
    'Binary',
    ({ buffer, position, sub_type }) => [(buffer as Uint8Array).subarray(0, position as number), sub_type],
  ],
  'bson-long': ['Long', ({ low, high, unsigned }) => [low, high, unsigned]],
  'bson-timestamp': [
    'Timestamp',
    ({ low, high }) => ({ t: (high as number) >>> 0, i: (low as number) >>> 0 }),
  ],
  'bson-double': ['Double', ({ value }) => value],
  'bson-int32': ['Int32', ({ value }) => value],
  'bson-regexp': ['BSONRegExp', ({ pattern, options }) => [pattern, options]],
  'bson-symbol': ['BSONSymbol', ({ value }) => value],
  'bson-code': ['Code', ({ code, scope }) => [code, scope]],
  'bson-dbref': ['DBRef', ({ collection, oid, db, fields }) => [collection, oid, db, fields]],
  'bson-min-key': ['MinKey', () => []],
  'bson-max-key': ['MaxKey', () => []],
};

/** The classes of each source, by their prototypes. Empty for a package that is not installed. */
const loaded = new Map<string, ReadonlyMap<unknown, KnownClass>>();

/** Undefined for a subclass, and for a bundled copy. */
export function bsonClassOf(value: object): KnownClass | undefined {
  if (typeof property(value, '_bsontype') !== 'string') return undefined;
  for (const source of Object.keys(SOURCES)) {
    const known = classesOf(source).get(Object.getPrototypeOf(value));
    if (known) return known;
  }
  return undefined;
}

export function bsonClassNamed(name: string): KnownClass | undefined {
  const [type = '', source = ''] = name.split(':');
  if (!Object.hasOwn(TYPES, type) || !Object.hasOwn(SOURCES, source)) return undefined;
  return [...classesOf(source).values()].find((known) => known.name === name);
}

function classesOf(source: string): ReadonlyMap<unknown, KnownClass> {
  return loaded.getOrInsertComputed(source, load);
}

function load(source: string): ReadonlyMap<unknown, KnownClass> {
  const [specifier, ...path] = SOURCES[source] as readonly [string, ...string[]];
  const exports = path.reduce(property, requireFromApplication(specifier, 'cjs'));
  const classes = new Map<unknown, KnownClass>();
  for (const [type, [exported, store]] of Object.entries(TYPES)) {
    const Class = property(exports, exported) as BsonClass | undefined;
    if (!Class) continue;
    classes.set(Class.prototype, {
      name: `${type}:${source}`,
      store: (value) => store(value as Fields),
      revive: (stored: unknown) => new Class(...[stored].flat()),
    });
  }
  return classes;
}
