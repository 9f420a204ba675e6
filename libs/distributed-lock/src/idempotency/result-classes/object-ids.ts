// Supports MongoDB's `ObjectId` in results, for known-classes.ts. A replica may have to revive one before it has seen
// any, so the class is loaded from the application's packages on first use.

import { isObjectId, property, requireFromApplication } from '../../core/index.js';
import type { KnownClass } from './known-class.js';

type ObjectIdClass = new (hex: string) => object;

/** By the name in the record: the package, and the path to the class. Each package may have a copy of its own. */
const EXPORTS: ReadonlyMap<string, readonly [specifier: string, ...path: string[]]> = new Map([
  ['object-id:mongoose', ['mongoose', 'Types', 'ObjectId']],
  ['object-id:mongodb', ['mongodb', 'ObjectId']],
  ['object-id:bson', ['bson', 'ObjectId']],
]);

/** Undefined for a package that is not installed. */
const loaded = new Map<string, ObjectIdClass | undefined>();

/** Undefined for a subclass, and for a bundled copy. */
export function objectIdClassOf(value: object): KnownClass | undefined {
  if (!isObjectId(value)) return undefined;
  const name = [...EXPORTS.keys()].find((one) => load(one)?.prototype === Object.getPrototypeOf(value));
  return name === undefined ? undefined : objectIdClassNamed(name);
}

export function objectIdClassNamed(name: string): KnownClass | undefined {
  const ObjectId = load(name);
  return ObjectId && { name, store: String, revive: (hex: string) => new ObjectId(hex) };
}

function load(name: string): ObjectIdClass | undefined {
  const [specifier, ...path] = EXPORTS.get(name) ?? [];
  if (specifier !== undefined && !loaded.has(name)) {
    const exported = requireFromApplication(specifier, 'cjs');
    loaded.set(name, path.reduce(property, exported) as ObjectIdClass | undefined);
  }
  return loaded.get(name);
}
