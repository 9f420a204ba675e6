import { NumberRule, numberRules, TextRule, valueRule } from './option-rules.js';
import { readOptions, readSettings } from './read-options.js';

const RULES = numberRules({
  waitMs: { type: 'duration', default: 5_000, atLeast: 0, infinite: true },
  attempts: { type: 'number', whole: true, default: 5, atLeast: 1 },
});

describe('the rule of a numeric option', () => {
  it('prefers the value of the call, then that of the application, then its default', () => {
    const { waitMs } = RULES;
    expect([waitMs.resolve(0, 7), waitMs.resolve(undefined, 7), waitMs.resolve(undefined)]).toEqual([
      0, 7, 5_000,
    ]);
  });

  it.each([
    ['waitMs', -1, 'waitMs is -1. Write a number of milliseconds, at least 0 (Infinity is allowed).'],
    ['waitMs', '1h30m', "An option also takes a string with one unit, such as '500ms'"],
    ['waitMs', null, 'waitMs is null.'],
    ['attempts', 1.5, 'attempts is 1.5. Write a whole number, at least 1.'],
  ] as const)('rejects %s: %p, from the call or from the application', (name, value, message) => {
    expect(() => RULES[name].resolve(value as number, 1)).toThrow(message);
    expect(() => RULES[name].resolve(undefined, value as number)).toThrow(message);
  });

  it('takes the range of a store instead of its own', () => {
    expect(() => RULES.waitMs.resolve(1, undefined, { atLeast: 2, atMost: 3 })).toThrow(
      'at least 2, at most 3',
    );
  });

  it('converts strings by its type, and leaves other values to the range check', () => {
    const read = (waitMs: unknown, attempts: unknown) => readOptions('test', { waitMs, attempts }, RULES);
    expect(read('2s', '3')).toEqual({ waitMs: 2_000, attempts: 3 });
    expect(read({ name: '' }, '3s')).toEqual({ waitMs: { name: '' }, attempts: '3s' });
  });
});

describe('readSettings()', () => {
  const rules = {
    ...RULES,
    prefix: new TextRule('prefix', { default: 'lock/', accepts: (text) => text !== '', expected: 'a name' }),
    isOn: valueRule('flag', true),
    delayMs: new NumberRule('delayMs', { type: 'duration', whole: true, default: 0, atLeast: 0, atMost: 9 }),
    everyMs: new NumberRule('everyMs', { type: 'duration', default: undefined, atLeast: 1 }),
    client: 'any',
  } as const;
  const read = (given: Partial<Record<keyof typeof rules, unknown>>) => readSettings('test', given, rules);

  it('fills in the default of an option that is omitted, undefined or blank', () => {
    const defaults = { waitMs: 5_000, attempts: 5, prefix: 'lock/', isOn: true, delayMs: 0 };
    expect(read({ waitMs: undefined, attempts: ' ' })).toStrictEqual(defaults);
  });

  it('does not replace false, 0 or null', () => {
    expect(read({ isOn: 'false', waitMs: '0s' })).toMatchObject({ isOn: false, waitMs: 0 });
    expect(read({ isOn: null })).toMatchObject({ isOn: null });
  });

  it.each([
    ['true', true],
    ['1', true],
    ['FALSE', false],
    ['0', false],
  ])('reads the flag %p', (isOn, expected) => expect(read({ isOn })).toMatchObject({ isOn: expected }));

  it.each(['off', 'yes', ''])('rejects the flag %p', (isOn) => {
    expect(() => read({ isOn })).toThrow('"isOn" is neither true nor false');
  });

  it.each([
    [{ prefix: '' }, 'prefix is "". Write a name.'],
    [{ delayMs: 0.5 }, 'delayMs is 0.5. Write a whole number of milliseconds from 0 to 9.'],
    [{ delayMs: '1s' }, 'delayMs is 1000.'],
    [{ attempts: 2 ** 53 }, 'attempts is 9007199254740992.'],
    [{ attempts: 5n }, 'attempts is 5n.'],
    [{ attempts: [1] }, 'attempts is an array.'],
  ])('rejects %p', (given, message) => expect(() => read(given)).toThrow(message));

  it('leaves an option without a default to the code that uses it', () => {
    expect(read({ everyMs: 'false' })).toMatchObject({ everyMs: false });
  });

  it('reads the getters of a configuration class', () => {
    class Configuration {
      get attempts() {
        return 2;
      }
      get client() {
        return 'mine';
      }
    }
    expect(read(new Configuration())).toMatchObject({ attempts: 2, client: 'mine' });
  });
});
