// Supports the class in which `pg` returns an `interval` column, for known-classes.ts. `pg` does not export the class,
// so it is taken from a value that the application's `pg` parses.

import { requireFromApplication } from '../../core/index.js';
import type { KnownClass } from './known-class.js';

interface Pg {
  readonly types?: { getTypeParser(oid: number): (text: string) => unknown };
}

const NAME = 'pg:interval';
const INTERVAL_OID = 1186;

/** Null if `pg` is not installed, or has been given another parser. */
let loaded: object | null | undefined;

export function intervalClassOf(value: object): KnownClass | undefined {
  const isItsClass = isInterval(value) && Object.getPrototypeOf(value) === loadPrototype();
  return isItsClass ? intervalClassNamed(NAME) : undefined;
}

export function intervalClassNamed(name: string): KnownClass | undefined {
  const prototype = name === NAME ? loadPrototype() : null;
  return prototype ? { name, create: () => Object.create(prototype) as object, isOptional: true } : undefined;
}

function isInterval(value: object): boolean {
  return 'toPostgres' in value && 'toISO' in value;
}

function loadPrototype(): object | null {
  if (loaded === undefined) {
    const pg = requireFromApplication('pg', 'cjs') as Pg | undefined;
    loaded = null;
    try {
      const sample = Object(pg?.types?.getTypeParser(INTERVAL_OID)('1 day')) as object;
      if (isInterval(sample) && Object.hasOwn(sample, 'days'))
        loaded = Object.getPrototypeOf(sample) as object;
    } catch {
      // The application's own parser expects another format, so its class is not that of `pg`.
    }
  }
  return loaded;
}
