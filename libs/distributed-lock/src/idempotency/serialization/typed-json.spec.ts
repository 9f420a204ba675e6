import * as fc from 'fast-check';
import { Readable } from 'node:stream';
import { inspect } from 'node:util';

import { Parts } from '../../core/index.js';
import { knownClassesOf } from '../result-classes/known-classes.js';
import { fromTypedJson, toTypedJson, type ResultClasses } from './typed-json.js';

class Money {
  constructor(
    readonly amount: bigint,
    readonly currency: string,
  ) {}
  get text(): string {
    return `${this.amount} ${this.currency}`;
  }
}

class Sealed {
  readonly #secret: number;
  constructor(secret: number) {
    this.#secret = secret;
  }
  reveal(): number {
    return this.#secret;
  }
}

const classes: ResultClasses = {
  Money: { type: Money },
  Sealed: {
    type: Sealed,
    store: (sealed) => (sealed as Sealed).reveal(),
    revive: (secret: never) => new Sealed(secret),
  },
};

const known = knownClassesOf({ parts: new Parts() });

function roundTrip(value: unknown): unknown {
  return fromTypedJson(toTypedJson(value, { classes }), classes);
}

/**
 * Formats a value for comparison. The text shows the type of every nested value, and distinguishes -0 and invalid
 * dates.
 */
function shown(value: unknown): string {
  return inspect(value, { depth: Infinity, maxArrayLength: Infinity, maxStringLength: Infinity });
}

const samples: readonly [name: string, value: unknown][] = [
  ['undefined', undefined],
  ['null', null],
  ['text with all sorts of characters', 'ü\u2028\0"\\\ud800 💶'],
  ['an empty string', ''],
  ['numbers that JSON loses', [NaN, Infinity, -Infinity, -0, 0, 1e21, 5e-324, Number.MAX_SAFE_INTEGER]],
  ['a bigint', 123456789012345678901234567890n],
  ['a date, and one that is none', [new Date(1_700_000_000_123), new Date(NaN)]],
  ['a Buffer', Buffer.from([0, 255, 128, 10])],
  [
    'typed arrays',
    [
      new Uint8Array([1, 2]),
      new Float64Array([0.1, -0]),
      new BigInt64Array([-1n]),
      new Uint16Array([1, 65535]),
    ],
  ],
  ['an ArrayBuffer', new Uint8Array([1, 2, 3]).buffer],
  [
    'a Map with keys of all kinds',
    new Map<unknown, unknown>([
      ['a', 1],
      [{ b: 2 }, new Date(5)],
      [3n, new Map([[undefined, null]])],
    ]),
  ],
  ['a Set', new Set([1, '1', 1n, undefined])],
  ['undefined inside', { a: undefined, b: [undefined, null], c: { d: undefined } }],
  ['objects that look like marks', { $: 'date', v: 0, nested: { $: 'undefined' }, list: [{ $: 1 }] }],
  ['a property called __proto__', JSON.parse('{"__proto__": {"polluted": true}, "a": 1}')],
  ['no properties and no items', [{}, [], new Map(), new Set()]],
];

describe('a stored result', () => {
  it.each(samples)('comes back as it was: %s', (_, value) => {
    expect(shown(roundTrip(value))).toBe(shown(value));
    expect(shown(roundTrip({ deep: [{ value }] }))).toBe(shown({ deep: [{ value }] }));
  });

  it('comes back as it was, whatever plain data it is', async () => {
    const leaf = fc.oneof(
      fc.anything({
        withBigInt: true,
        withDate: true,
        withMap: true,
        withSet: true,
        withTypedArray: true,
        withNullPrototype: false,
      }),
      fc.dictionary(fc.constantFrom('$', 'v', 'name', '__proto__', 'a'), fc.anything(), {
        noNullPrototype: true,
      }),
    );
    await fc.assert(
      fc.property(leaf, (value) => expect(shown(roundTrip(value))).toBe(shown(value))),
      { seed: Number(process.env.SEED ?? 1), numRuns: 500 },
    );
    expect(Object.hasOwn(Object.prototype, 'polluted')).toBe(false);
  });

  it('is plain JSON as long as JSON says it all', () => {
    const value = { id: 42, list: [1, 'a', null, true], nested: { a: {} } };
    expect(toTypedJson(value)).toBe(JSON.stringify(value));
  });

  it('brings instances of registered classes back as such, at any depth and with private parts', () => {
    const value = {
      total: new Money(5n, 'EUR'),
      lines: [new Money(2n, 'EUR')],
      sealed: new Map([[1, new Sealed(42)]]),
    };
    const back = roundTrip(value) as typeof value;
    expect(back.total).toBeInstanceOf(Money);
    expect(back.lines[0]?.text).toBe('2 EUR');
    expect(back.sealed.get(1)?.reveal()).toBe(42);
  });

  it('brings other instances back as plain objects, and says so', () => {
    const flattened: string[] = [];
    const text = toTypedJson({ total: new Money(5n, 'EUR') }, { onPlain: (name) => flattened.push(name) });
    expect(fromTypedJson(text)).toStrictEqual({ total: { amount: 5n, currency: 'EUR' } });
    expect(flattened).toEqual(['Money']);
    expect(fromTypedJson(toTypedJson(new URL('https://a.example/b')))).toBe('https://a.example/b');
  });

  it('rejects an instance that would be replayed, and names the fix', () => {
    const returned = (value: unknown): unknown =>
      fromTypedJson(toTypedJson(value, { classes, toReturn: true }), classes);
    class Payment {
      readonly id = 1;
    }
    expect(() => returned({ list: [new Payment()] })).toThrow(
      '"list.0" is a Payment, which would come back as a plain object, and cannot be stored. ' +
        'Return plain data, or write classes: { Payment: { type: Payment } }.',
    );
    expect(returned(new Money(5n, 'EUR'))).toBeInstanceOf(Money);
    expect(() => returned(new URL('https://a.example'))).toThrow(/it is a URL/);
  });

  it.each<[string, unknown, RegExp]>([
    ['a function', { a: { b: () => 1 } }, /"a\.b" is a function/],
    ['a symbol', Symbol('x'), /it is a symbol/],
    ['a promise', [Promise.resolve(1)], /"0" is a Promise/],
    ['a stream', { file: Readable.from([]) }, /"file" is a Readable/],
    ['an instance that shows nothing', new Sealed(1), /a Sealed, which shows no properties/],
  ])('cannot be %s', (_, value, message) => {
    expect(() => toTypedJson(value)).toThrow(message);
  });

  it('cannot hold itself, but may hold a thing twice', () => {
    const circle: { self?: unknown } = {};
    circle.self = { circle };
    expect(() => toTypedJson(circle)).toThrow(/"self\.circle" is a part of itself/);
    const twice = { a: 1 };
    expect(roundTrip([twice, twice])).toEqual([twice, twice]);
  });

  it.each([1, 15, 16, 17, 40])('finds a cycle that begins at depth %d, and no cycle in a repeat', (depth) => {
    const nest = (inner: unknown, levels: number): unknown =>
      levels === 0 ? inner : [nest(inner, levels - 1)];
    const circle: unknown[] = [];
    circle.push(nest(circle, 20));
    expect(() => toTypedJson(nest(circle, depth - 1))).toThrow(
      `"${Array(depth + 20)
        .fill(0)
        .join('.')}" is a part of itself`,
    );
    const twice = { a: 1 };
    const value = [nest(twice, depth), twice, nest([twice, twice], depth)];
    expect(toTypedJson(value)).toBe(JSON.stringify(value));
  });

  it.each([63, 64, 65, 128, 5_000])('is plain JSON for %d rows whose keys differ', (length) => {
    const rows = Array.from({ length }, (_, i) => ({ id: i, [`column ${i % 20}`]: 'é', [`only ${i}`]: {} }));
    expect(toTypedJson(rows)).toBe(JSON.stringify(rows));
  });

  it('keeps the order of its keys after a fingerprint has sorted them', () => {
    const value = { b: 1, a: 2 };
    const texts = [true, false, true].map((toCompare) => toTypedJson(value, { toCompare }));
    expect(texts).toEqual(['{"a":2,"b":1}', '{"b":1,"a":2}', '{"a":2,"b":1}']);
  });

  it('keeps any graph of objects, with its cycles and shared parts', async () => {
    class Node {}
    const graphClasses = { Node: { type: Node } };
    const kinds = [
      () => ({}),
      () => ({ $: 'ref' }),
      () => [],
      () => new Map(),
      () => new Set(),
      () => new Node(),
    ];
    const edge = fc.tuple(fc.nat(), fc.nat());
    await fc.assert(
      fc.property(
        fc.array(fc.constantFrom(...kinds), { minLength: 1 }),
        fc.array(edge, { maxLength: 25 }),
        (makers, edges) => {
          const nodes: object[] = makers.map((make) => make());
          const at = (index: number) => nodes[index % nodes.length]!;
          for (const [i, [from, to]] of [...edges, [0, 0] as const].entries()) {
            const [parent, child] = [at(from), at(to)];
            if (Array.isArray(parent)) parent.push(child);
            else if (parent instanceof Map) parent.set(i, child);
            else if (parent instanceof Set) parent.add(child);
            else Object.assign(parent, { [i % 2 ? i : `p${i}`]: child });
          }
          const copy = fromTypedJson(
            toTypedJson(nodes, { classes: graphClasses, known }),
            graphClasses,
          ) as object[];
          const shapeOf = (all: object[]) =>
            all.map((node) => [
              node.constructor,
              [...(node instanceof Map || node instanceof Set ? node.entries() : Object.entries(node))].map(
                (entry) => entry.map((part) => (typeof part === 'object' ? all.indexOf(part) : part)),
              ),
            ]);
          expect(shapeOf(copy)).toEqual(shapeOf(nodes));
        },
      ),
      { seed: Number(process.env.SEED ?? 1), numRuns: 300 },
    );
  });

  it('has no references without a cycle, so that earlier releases can read it', () => {
    const twice = { a: [1] };
    expect(toTypedJson([twice, twice], { known })).toBe('[{"a":[1]},{"a":[1]}]');
  });

  it('cannot have a cycle through an instance that revive() makes', () => {
    const box: { money?: Money } = {};
    box.money = new Money(5n, 'EUR');
    const boxed = { Money: { type: Money, store: () => box, revive: () => box.money } };
    expect(() => toTypedJson(box.money, { classes: boxed, known })).toThrow('a part of itself');
  });

  it('is not made of something else when it cannot be read', () => {
    const text = toTypedJson(new Money(5n, 'EUR'), { classes });
    expect(() => fromTypedJson(text)).toThrow(/class "Money" is not registered/);
    expect(() => fromTypedJson('{"$":"regexp","v":"x"}')).toThrow(/kind "regexp"/);
    expect(() => fromTypedJson('{"$":"class","name":"constructor","v":{}}', classes)).toThrow(
      /not registered/,
    );
  });
});
