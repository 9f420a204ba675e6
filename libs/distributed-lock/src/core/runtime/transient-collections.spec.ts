import { TransientMap, TransientSet } from './transient-collections.js';

const pick = <T>(list: readonly T[]): T => list[Math.floor(Math.random() * list.length)] as T;

describe('TransientSet', () => {
  it('has the same members in the same order as a Set, after any operations', () => {
    const members = Array.from({ length: 8 }, (_, id) => Object.freeze({ id }));
    const [set, model] = [new TransientSet<object>(), new Set<object>()];
    const shiftModel = () => [...model].find((oldest) => model.delete(oldest));
    for (let step = 0; step < 2_000; step++) {
      const member = pick(members);
      const [actual, expected] = pick([
        () => [set.add(member).size, model.add(member).size],
        () => [set.add(member).size, model.add(member).size],
        () => [set.delete(member), model.delete(member)],
        () => [set.has(member), model.has(member)],
        () => [set.shift(), shiftModel()],
      ])();
      expect([actual, set.size, ...set]).toEqual([expected, model.size, ...model]);
    }
  });

  it('visits neither the members that are deleted during an iteration, nor those that are added', () => {
    const [a, b, c, d] = [{ id: 'a' }, { id: 'b' }, { id: 'c' }, { id: 'd' }];
    const set = new TransientSet<object>().add(a).add(b).add(c);
    const visited: object[] = [];
    for (const member of set) {
      visited.push(member);
      set.delete(member);
      set.delete(b);
      set.add(d);
    }
    expect(visited).toEqual([a, c]);
    expect([...set]).toEqual([d]);
  });
});

describe('TransientMap', () => {
  it('has the same values in the same order as a Map, after any operations', () => {
    const [map, model] = [new TransientMap<object>(), new Map<string, object>()];
    for (let step = 0; step < 2_000; step++) {
      const key = pick([...'abcdefgh']);
      const [actual, expected] = pick([
        () => [map.set(key, { step }), void model.set(key, { step })],
        () => [map.delete(key), model.delete(key)],
        () => [map.has(key), model.has(key)],
        () => [map.get(key), model.get(key)],
      ])();
      expect([actual, map.size, ...map.values()]).toEqual([expected, model.size, ...model.values()]);
    }
  });
});
