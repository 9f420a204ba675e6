import { numberRules } from './number-rules.js';
import { readOptions } from './read-options.js';

const RULES = numberRules({
  waitMs: { type: 'duration', default: 5_000, atLeast: 0, infinite: true },
  attempts: { type: 'count', default: 5 },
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
