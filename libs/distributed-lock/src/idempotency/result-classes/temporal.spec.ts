import { fromTypedJson, toTypedJson } from '../serialization/typed-json.js';
import { KnownClasses } from './known-classes.js';

const { Temporal } = globalThis as unknown as { Temporal: Record<string, { from(text: string): object }> };

describe('a value of Temporal', () => {
  const known = new KnownClasses();

  it.each([
    ['Instant', '2027-01-09T13:00:00.123456789Z'],
    ['ZonedDateTime', '2026-10-25T02:30:00+01:00[Europe/Berlin]'],
    ['PlainDate', '2027-01-09[u-ca=hebrew]'],
    ['PlainDateTime', '2027-01-09T13:00:00'],
    ['PlainTime', '13:00:00.5'],
    ['PlainYearMonth', '2027-01'],
    ['PlainMonthDay', '02-29'],
    ['Duration', '-P1M2DT3H'],
  ])('comes back as the same %s', (name, text) => {
    const revived = fromTypedJson(toTypedJson(Temporal[name]!.from(text), { known }), {}, known);
    expect(revived).toBeInstanceOf(Temporal[name]);
    expect(String(revived)).toBe(text);
  });

  it('is not taken for one if a polyfill has made it', () => {
    class PlainDate {
      readonly [Symbol.toStringTag] = 'Temporal.PlainDate';
    }
    expect(known.classOf(new PlainDate())).toBeUndefined();
  });
});
