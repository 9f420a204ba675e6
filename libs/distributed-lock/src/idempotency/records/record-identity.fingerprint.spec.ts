import { createHash } from 'node:crypto';

import { hasCode } from '../../core/index.js';
import { type ResultClasses, toTypedJson } from '../serialization/typed-json.js';
import { sameRequest } from '../store/idempotency-store.js';
import { asFingerprint, fingerprintOf, fingerprintOfRequest } from './record-identity.js';

class PayInvoice {
  constructor(
    readonly id: string,
    readonly amount: number,
    readonly note?: string,
  ) {}
}

class Hidden {
  readonly #amount: number;
  constructor(amount: number) {
    this.#amount = amount;
  }
  amount(): number {
    return this.#amount;
  }
}

/** A class with hidden state: `currency` is an enumerable property, but the amount is a private field. */
class Money {
  readonly #cents: number;
  constructor(
    cents: number,
    readonly currency = 'EUR',
  ) {
    this.#cents = cents;
  }
  get cents(): number {
    return this.#cents;
  }
}

class WrittenMoney extends Money {
  toJSON(): object {
    return { cents: this.cents };
  }
}

class Price {
  constructor(readonly amount: number) {}
  get text(): string {
    return `${this.amount} €`;
  }
}

const discounts = new WeakMap<object, number>();
class Discounted extends Price {
  get discount() {
    return discounts.get(this);
  }
}

/** A data transfer object that extends another. */
class PayLater extends PayInvoice {
  readonly days = 30;
}

describe('canonical JSON', () => {
  const canonicalJson = (value: unknown) => toTypedJson(value, { toCompare: true });

  it('is that of RFC 8785: numbers, strings and the order of properties', () => {
    const example = JSON.parse(
      '{"numbers":[333333333.33333329,1E30,4.50,2e-3,0.000000000000000000000000001],' +
        '"string":"\\u20ac$\\u000F\\u000aA\'\\u0042\\u0022\\u005c\\\\\\"\\/","literals":[null,true,false]}',
    );
    expect(canonicalJson(example)).toBe(
      '{"literals":[null,true,false],"numbers":[333333333.3333333,1e+30,4.5,0.002,1e-27],' +
        '"string":"€$\\u000f\\nA\'B\\"\\\\\\\\\\"/"}',
    );
    const sorted = {
      '\u20ac': 'Euro',
      '\r': 'CR',
      '\ufb33': 'Dalet',
      '1': 'One',
      '\u{1f600}': 'Smiley',
      '\u0080': 'Control',
      ö: 'O',
    };
    const order = [...canonicalJson(sorted).matchAll(/:"(\w+)"/g)].map(([, name]) => name);
    expect(order).toEqual(['CR', 'One', 'Control', 'O', 'Euro', 'Smiley', 'Dalet']);
    expect(canonicalJson({ b: 1, 10: 1, 9: 1, A: 1, a: 1 })).toBe('{"10":1,"9":1,"A":1,"a":1,"b":1}');
  });
});

describe('a fingerprint', () => {
  it.each<[string, unknown, unknown]>([
    ['the order of properties', { a: 1, b: { c: 2, d: 3 } }, { b: { d: 3, c: 2 }, a: 1 }],
    ['properties that are undefined', { a: 1, b: undefined }, { a: 1 }],
    ['whether data came as an instance', new PayInvoice('a', 1), { amount: 1, id: 'a' }],
    ['whether an instance names what it lacks', new PayInvoice('a', 1, undefined), new PayInvoice('a', 1)],
    ['no arguments at all', [], []],
  ])('does not depend on %s', (_, one, other) => {
    expect(fingerprintOf(one)).toBe(fingerprintOf(other));
  });

  it.each<[string, unknown, unknown]>([
    ['an amount', { amount: 1 }, { amount: 2 }],
    ['1 and "1"', [1], ['1']],
    ['null and undefined', [null], [undefined]],
    ['null and an absent property', { a: null }, {}],
    ['case', { a: 1, A: 2 }, { a: 2, A: 1 }],
    ['the order of a list', [1, 2], [2, 1]],
    ['a date and its text', [new Date(0)], [new Date(0).toJSON()]],
    ['1 and 1n', [1], [1n]],
    ['0 and -0', [0], [-0]],
    ['bytes', [Buffer.from('a')], [Buffer.from('b')]],
    ['a mark and what it means', [{ $: 'undefined' }], [undefined]],
    ['a property that looks undefined', { a: { $: 'undefined' } }, {}],
  ])('tells apart %s', (_, one, other) => {
    expect(fingerprintOf(one)).not.toBe(fingerprintOf(other));
  });

  it.each<[string, (amount: number) => unknown, ResultClasses]>([
    ['has a toJSON()', (cents) => new WrittenMoney(cents), {}],
    [
      'has a toJSON(), and is registered',
      (cents) => new WrittenMoney(cents),
      { Money: { type: WrittenMoney } },
    ],
    [
      'is registered with what it keeps',
      (cents) => new Money(cents),
      { Money: { type: Money, store: (money) => (money as Money).cents } },
    ],
    ['is registered, and shows all it has', (amount) => new Price(amount), { Price: { type: Price } }],
    ['has a getter, and shows all it has', (amount) => new Price(amount), {}],
    ['inherits a getter', (amount) => new (class extends Price {})(amount), {}],
    ['has no methods', (amount) => new PayLater('a', amount), {}],
  ])('tells apart two instances of a class that %s', (_, make, classes) => {
    const of = (amount: number): string => fingerprintOf(['customer', make(amount)], { classes });
    expect(of(1_000)).toBe(of(1_000));
    expect(of(1_000)).not.toBe(of(9_900));
  });

  it.each<[string, unknown, ResultClasses, RegExp]>([
    ['its getter knows more', new Money(1), {}, /"1" is a Money, whose methods or getters may know more/],
    ['a base class has private fields', new (class extends Money {})(1), {}, /whose methods/],
    ['its data is in a WeakMap', new Discounted(1), {}, /whose methods/],
    [
      'a property is not enumerable',
      Object.defineProperty(new Price(1), 'tax', { value: 1 }),
      {},
      /whose methods/,
    ],
    ['a property has a symbol', Object.assign(new Price(1), { [Symbol()]: 1 }), {}, /whose methods/],
    ['its class is built in', Object.assign(new Intl.Locale('de'), { id: 1 }), {}, /whose methods/],
    [
      'private fields are not among what is kept',
      new Money(1),
      { Money: { type: Money } },
      /"1" is a Money with private fields, registered without `store`/,
    ],
  ])('is rejected for an instance when %s', (_, instance, classes, message) => {
    expect(() => fingerprintOf(['customer', instance], { classes })).toThrow(message);
    expect(() => fingerprintOf(['customer', instance], { classes })).toThrow(
      /fingerprint: \(order\) => order\.id/,
    );
  });

  it('of a request is compared with those of requests only, so that an upgrade rejects no retry', () => {
    const [one, other] = [{ amount: 1 }, { amount: 2 }];
    expect(sameRequest(fingerprintOfRequest(one), fingerprintOfRequest(one))).toBe(true);
    expect(sameRequest(fingerprintOfRequest(one), fingerprintOfRequest(other))).toBe(false);
    expect(sameRequest(fingerprintOfRequest(one), fingerprintOf(other))).toBe(true);
    expect(asFingerprint(fingerprintOfRequest(one))).toBe(fingerprintOfRequest(one));
  });

  it('that a caller has made is hashed: two of its digests are never taken for one because they begin differently', () => {
    const theirs = (text: string): string => createHash('sha256').update(text).digest('hex');
    const payments = Array.from({ length: 50 }, (_, cents) => asFingerprint(theirs(`pay ${cents}`)));
    for (const other of payments.slice(1)) expect(sameRequest(payments[0] as string, other)).toBe(false);
    expect(asFingerprint(theirs('pay 0'))).toBe(payments[0]);
  });

  it('names its algorithm in two characters and is a digest', () => {
    expect(fingerprintOf({ iban: 'DE00' })).toMatch(/^1:[\w-]{43}$/);
    expect(fingerprintOf([{ a: 1 }])).toBe('1:txP20qmJ6QfFhRanyLtId5LIeF3b82e4Dcd0vzO4WoU');
  });

  it.each<[string, unknown]>([
    ['machinery', [{ handler: () => 1 }]],
    ['what hides its content', [new Hidden(5)]],
    [
      'something endless',
      [
        (() => {
          const a: unknown[] = [];
          a.push(a);
          return a;
        })(),
      ],
    ],
    ['something too deep', [Array.from({ length: 50_001 }).reduce<unknown>((inner) => [inner], null)]],
  ])('is rejected for %s, with advice', (what, data) => {
    let error: unknown;
    try {
      fingerprintOf(data);
    } catch (caught) {
      error = caught;
    }
    expect(hasCode(error, 'IDEMPOTENCY_KEY_INVALID')).toBe(true);
    expect(String(error)).toMatch(/The work did not start. Specify what identifies the call/);
    expect(error).toMatchObject({
      statusCode: what === 'something too deep' ? 400 : 500,
      outcome: 'not-started',
    });
  });
});
