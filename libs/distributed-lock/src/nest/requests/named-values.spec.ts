import { ValueName, ValueSearch } from './named-values.js';

describe('the cache of names, which clients can fill', () => {
  it('matches a repeated name only once', () => {
    expect(ValueName.of('x-user-id')).toBe(ValueName.of('x-user-id'));
  });

  it('does not keep a very long name', () => {
    const long = 'x'.repeat(10_000);
    expect(ValueName.of(long)).not.toBe(ValueName.of(long));
  });

  it('does not grow without limit', () => {
    const first = ValueName.of('x-first');
    for (let i = 0; i < 10_000; i += 1) ValueName.of(`x-${i}`);
    expect(ValueName.of('x-first')).not.toBe(first);
  });
});

it('gives the first items of a list the name of that list', () => {
  const names: ValueName[] = [];
  const amounts = Array.from({ length: 1_000 }, (_, i) => i);
  new ValueSearch((name) => names.push(name)).search('cents', amounts);
  const list = ValueName.of('cents');
  expect(names.map((name) => name === list)).toEqual(Array(10).fill(true));
});
