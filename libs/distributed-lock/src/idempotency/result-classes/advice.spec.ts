import { Decimal as BaseDecimal } from 'decimal.js';

import { Parts } from '../../core/index.js';
import { fromTypedJson, toTypedJson, type ResultClasses } from '../serialization/typed-json.js';
import { knownClassesOf } from './known-classes.js';

class Line {
  receipt?: Receipt;
}

class Receipt {
  readonly lines = [Object.assign(new Line(), { receipt: this })];
  get size() {
    return this.lines.length;
  }
}

class Money {
  readonly #cents: number;
  constructor(cents: number) {
    this.#cents = cents;
  }
  toJSON() {
    return this.#cents;
  }
}

class Range {
  #to = 0;
  static fromJSON({ to }: { to: number }) {
    const range = new Range();
    range.#to = to;
    return range;
  }
  toJSON() {
    return { to: this.#to };
  }
}

class Secret {
  readonly id = 1;
  readonly #value = 'x';
  reveal() {
    return this.#value;
  }
}

class Price extends BaseDecimal {}
const Decimal = BaseDecimal.clone({ precision: 50 });
const SCOPE = { Line, Receipt, Money, Range, URL, Price, Decimal };
const known = knownClassesOf({ parts: new Parts() });

function warningFor(value: unknown): string {
  try {
    return toTypedJson(value, { known, toReturn: true });
  } catch (error) {
    return (error as Error).message;
  }
}

function replayWithAdvice<T>(value: T): T {
  const [, code] = /write classes: (.*)\.$/.exec(warningFor(value)) ?? [];
  // eslint-disable-next-line @typescript-eslint/no-implied-eval -- the advice is code
  const paste = new Function(...Object.keys(SCOPE), `return ${code}`);
  const classes = paste(...Object.values(SCOPE)) as ResultClasses;
  return fromTypedJson(toTypedJson(value, { classes, known, toReturn: true }), classes, known) as T;
}

describe('the advice for an unregistered class', () => {
  it('names all the classes of a result at once', () => {
    const copy = replayWithAdvice(new Receipt());
    expect(copy).toStrictEqual(new Receipt());
    expect(copy.lines[0]?.receipt).toBe(copy);
  });

  it.each<[string, object]>([
    ['private fields', new Money(5)],
    ['a static fromJSON()', Range.fromJSON({ to: 7 })],
    ['a built-in class', new URL('https://a.example/b')],
    ['a subclass of Decimal', new Price('1.10')],
    ['a clone of Decimal', new Decimal('1.10')],
  ])('works with %s', (_, value) => {
    const copy = replayWithAdvice(value);
    expect(Object.getPrototypeOf(copy)).toBe(Object.getPrototypeOf(value));
    expect(copy.constructor).toBe(value.constructor);
    expect(JSON.stringify(copy)).toBe(JSON.stringify(value));
  });

  it.each([new Secret(), /x/, new Error('x')])('has no code where none would restore %p', (value) => {
    expect(warningFor(value)).toMatch(/register \w+ in classes with store and revive functions/);
  });
});
