// Supports the `Decimal` classes of decimal.js and Prisma, for known-classes.ts. A replica may have to revive one that
// it has never seen, so the class is loaded from the application's packages on first use.

import { requireFromApplication } from '../../core/index.js';
import type { KnownClass } from './known-class.js';

type DecimalClass = new (text: string) => object;

/** By the name in the record. Prisma bundles a copy of decimal.js, and its CommonJS and ES builds have separate classes, too. */
const MODULES: ReadonlyMap<string, readonly [specifier: string, build: 'cjs' | 'esm']> = new Map([
  ['decimal:decimal.js', ['decimal.js', 'cjs']],
  ['decimal:decimal.js+esm', ['decimal.js', 'esm']],
  ['decimal:prisma', ['@prisma/client/runtime/client', 'cjs']],
  ['decimal:prisma+esm', ['@prisma/client/runtime/client', 'esm']],
  // before Prisma 7
  ['decimal:prisma-library', ['@prisma/client/runtime/library', 'cjs']],
  ['decimal:prisma-library+esm', ['@prisma/client/runtime/library', 'esm']],
]);

/** Prisma 8 returns a `BigNumber` of bignumber.js, and exports that class. It has only an ES build. */
const PRISMA_8 = 'decimal:prisma-8';
const PRISMA_8_MODULE = ['@prisma/orm-postgres/runtime', 'esm'] as const;

/** Undefined for a module that is not installed. */
const loaded = new Map<string, DecimalClass | undefined>();

/** Whether any copy of decimal.js has made the value. */
export function isDecimal(value: object): boolean {
  return (value as { readonly toStringTag?: unknown }).toStringTag === '[object Decimal]';
}

/** Undefined for a subclass, for a bundled copy, and for a class from `Decimal.clone()`, which has a precision of its own. */
export function decimalClassOf(value: object): KnownClass | undefined {
  const isBigNumber = '_isBigNumber' in value;
  if (!isBigNumber && !isDecimal(value)) return undefined;
  const isItsClass = (name: string): boolean =>
    load(name) === value.constructor && Object.getPrototypeOf(value) === value.constructor.prototype;
  const name = (isBigNumber ? [PRISMA_8] : [...MODULES.keys()]).find(isItsClass);
  return name === undefined ? undefined : decimalClassNamed(name);
}

export function decimalClassNamed(name: string): KnownClass | undefined {
  const Decimal = load(name);
  // Unlike toString(), valueOf() keeps the sign of zero. The constructor does not round.
  return Decimal && { name, store: (value) => value.valueOf(), revive: (text: string) => new Decimal(text) };
}

function load(name: string): DecimalClass | undefined {
  const source = name === PRISMA_8 ? PRISMA_8_MODULE : MODULES.get(name);
  if (source && !loaded.has(name)) {
    const exported = requireFromApplication(...source) as Readonly<Record<string, DecimalClass>> | undefined;
    loaded.set(name, exported?.[name === PRISMA_8 ? 'BigNumber' : 'Decimal']);
  }
  return loaded.get(name);
}
