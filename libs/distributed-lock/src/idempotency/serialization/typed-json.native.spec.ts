import { fingerprintOf } from '../records/record-identity.js';
import { toTypedJson } from './typed-json.js';

const order = (lines: number) => ({
  lines: Array.from({ length: lines }, (_, i) => ({
    sku: `sku-${i}`,
    price: { currency: 'EUR', amount: i },
  })),
  note: undefined,
  at: new Date(5),
});

/** Keys are given to `JSON.stringify()` once they have occurred before. */
function onSecondUse<T>(use: () => T): T {
  use();
  return use();
}

describe('typed JSON, written by JSON.stringify()', () => {
  afterEach(() => jest.restoreAllMocks());

  it.each([
    ['result', toTypedJson],
    ['fingerprint', fingerprintOf],
  ])('writes the whole of a %s in one call, with its date', (_, write) => {
    write(order(1));
    const stringify = jest.spyOn(JSON, 'stringify');
    write(order(600));
    expect(stringify.mock.results.map(({ value }) => /sku-0.*sku-599/.test(value))).toEqual([true]);
  });

  it('calls each getter and toJSON() once, whatever follows them', () => {
    const calls: string[] = [];
    class Money {
      toJSON() {
        calls.push('toJSON');
        return { cents: 1 };
      }
    }
    const first = {
      get price() {
        calls.push('get');
        return new Money();
      },
    };
    for (const last of [1, new Date(5), { 10: 1, 9: 2 }, 'x'.repeat(200_000)]) {
      calls.length = 0;
      onSecondUse(() => toTypedJson({ first, last }));
      expect(calls).toEqual(['get', 'toJSON', 'get', 'toJSON']);
    }
  });

  it('writes what it has read, even if a later getter changes that', () => {
    const text = onSecondUse(() => {
      const items = [{ amount: 1 }];
      const later = {
        get count() {
          items[0]!.amount = 2;
          return items.push({ amount: 3 });
        },
      };
      return toTypedJson({ items, later });
    });
    expect(text).toBe('{"items":[{"amount":1}],"later":{"count":2}}');
  });

  it.each([
    ['arrays', Array.prototype],
    ['objects', Object.prototype],
  ])('ignores a toJSON() of all %s', (_, prototype) => {
    const write = () => [toTypedJson(order(2)), fingerprintOf(order(2))];
    const expected = write();
    Object.defineProperty(prototype, 'toJSON', { value: () => 'the same', configurable: true });
    let written;
    try {
      written = write();
    } finally {
      Reflect.deleteProperty(prototype, 'toJSON');
    }
    expect(written).toEqual(expected);
  });
});
