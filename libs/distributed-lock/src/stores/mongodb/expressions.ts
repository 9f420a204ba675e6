// Builds the aggregation expressions of the MongoDB stores. All times come from the server's clock.

import type { Fields } from './driver.js';

export const NOW = '$$NOW';

/** Every value from outside needs it: in an expression, the text `$5 off` would be the path of a field. */
export const literal = (value: unknown): Fields => ({ $literal: value });
export const is = (field: unknown, value: unknown): Fields => ({ $eq: [field, literal(value)] });
export const all = (...conditions: unknown[]): Fields => ({ $and: conditions });
export const any = (...conditions: unknown[]): Fields => ({ $or: conditions });
export const not = (condition: unknown): Fields => ({ $not: [condition] });

export const inMs = (ms: number): Fields => ({ $add: [NOW, Math.ceil(ms)] });
/** False for a missing field. */
export const isAhead = (field: string): Fields => ({ $gt: [field, NOW] });
export const msUntil = (field: string): Fields => ({ $subtract: [field, NOW] });
export const msSince = (field: string): Fields => ({ $max: [0, { $subtract: [NOW, field] }] });

/** The time in microseconds, or one more than the last token. The clock has only milliseconds, so a release must keep the document. */
export const nextToken = (field: string): Fields => ({
  $max: [{ $add: [field, 1] }, { $multiply: [{ $toLong: NOW }, 1_000] }],
});

export type Case = readonly [condition: unknown, fields: Fields];

/** An update that sets the fields of the first case that applies. The filter of an upsert cannot read the clock. */
export function firstOf(...cases: Case[]): readonly Fields[] {
  const branches = cases.map(([condition, fields]) => ({ case: condition, then: fields }));
  return [{ $replaceWith: { $mergeObjects: ['$$ROOT', { $switch: { branches, default: {} } }] } }];
}
