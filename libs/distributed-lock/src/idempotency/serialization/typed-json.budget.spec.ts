import * as fc from 'fast-check';

import { Parts } from '../../core/index.js';
import { fingerprintOf } from '../records/record-identity.js';
import { knownClassesOf } from '../result-classes/known-classes.js';
import { fromTypedJson, isReturnable, toTypedJson } from './typed-json.js';

/** Its text doubles with each level. It stops a serializer that would visit every path. */
function sharing(levels: number): unknown {
  let reads = 0;
  let value: unknown = {
    get leaf() {
      if ((reads += 1) > 100_000) throw new Error('It has visited too many paths.');
      return 1;
    },
  };
  for (let level = 0; level < levels; level += 1) value = [value, value];
  return value;
}

describe('the budget of typed JSON', () => {
  it('rejects no value whose text fits', () =>
    fc.assert(
      fc.property(
        fc.anything({ withBigInt: true, withDate: true, withMap: true, withSet: true, withTypedArray: true }),
        (value) => {
          const text = toTypedJson(value);
          expect(toTypedJson(value, { maxLength: text.length })).toBe(text);
        },
      ),
    ));

  it.each<[string, unknown]>([
    ['a string', 'x'.repeat(101)],
    ['a key', { ['x'.repeat(101)]: 1 }],
    ['bytes', Buffer.alloc(101)],
    ['items', Array(101).fill(1)],
    ['shared parts', sharing(30)],
  ])('is used up by %s', (_, value) => {
    expect(() => toTypedJson(value, { maxLength: 100 })).toThrow('more than 100 characters');
  });

  it('is the longest string by default, and rejects 30 levels of shared parts without expanding them', () => {
    const known = knownClassesOf({ parts: new Parts() });
    expect(() => toTypedJson(sharing(30), { known, toReturn: true })).toThrow('characters as JSON');
    expect(() => fingerprintOf(sharing(30))).toThrow('characters as JSON');
    expect(isReturnable(sharing(30), {})).toBe(false);
  });

  it.each([1, 300])('stops reading %d short objects that occur again and again', (count) => {
    let reads = 0;
    const shared = Array.from({ length: count }, () => ({
      get currency() {
        reads += 1;
        return 'EUR';
      },
    }));
    fingerprintOf(Array.from({ length: 100_000 }, (_, i) => shared[i % count]));
    expect(reads).toBeLessThan(10_000);
  });

  it('leaves the text and the fingerprint of a large value with shared parts as they are', () => {
    const row = { currency: { code: 'EUR' }, at: new Date(5) };
    const value = ['x'.repeat(200_000), row, [row, row.currency]];
    const copy = fromTypedJson(toTypedJson(value));
    expect([copy, toTypedJson(copy), fingerprintOf(copy)]).toEqual([
      value,
      toTypedJson(value),
      fingerprintOf(value),
    ]);
  });
});
