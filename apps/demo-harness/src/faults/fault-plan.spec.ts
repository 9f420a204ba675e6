import { planFaults, STEPS, type FaultPlan } from './fault-plan.js';

const ids = Array.from({ length: 240 }, (_, i) => `INV-${i}`);

function summaryOf(plan: FaultPlan): unknown {
  return [[...plan.strikes], [...plan.lostResponses]];
}

describe('the fault plan', () => {
  it('is the same for the same seed, and another one for another seed', () => {
    expect(summaryOf(planFaults(7, ids, 'all'))).toEqual(summaryOf(planFaults(7, ids, 'all')));
    expect(summaryOf(planFaults(7, ids, 'all'))).not.toEqual(summaryOf(planFaults(8, ids, 'all')));
    expect(summaryOf(planFaults(2 ** 40, ids, 'all'))).not.toEqual(summaryOf(planFaults(0, ids, 'all')));
  });

  it('strikes every step with a pause and with a kill', () => {
    const strikes = [...planFaults(1, ids, 'all').strikes.values()];
    for (const kind of ['pause', 'kill']) {
      const struck = strikes.filter((fault) => fault.kind === kind).map(({ step }) => step);
      expect(new Set(struck)).toEqual(new Set(STEPS));
    }
  });

  it('has clients that never retry after each kind of timeout, and after each kill in a payment', () => {
    const { strikes, lostRequests, lostResponses, neverRetried } = planFaults(3, ids, 'all');
    const among = (struck: Iterable<string>) => [...struck].filter((id) => neverRetried.has(id)).length;
    expect([among(strikes.keys()), among(lostRequests), among(lostResponses)]).toEqual([4, 4, 4]);
    expect(planFaults(3, ids, 'kill').neverRetried.size).toBe(0);
  });

  it('gives each invoice one kind of trouble at the most', () => {
    const { strikes, lostResponses, lostRequests } = planFaults(3, ids, 'all');
    const all = [...strikes.keys(), ...lostResponses, ...lostRequests];
    expect(new Set(all).size).toBe(all.length);
  });

  it.each([
    ['none', { pause: 0, kill: 0, others: 0 }],
    ['pause', { pause: 12, kill: 0, others: 0 }],
    ['kill', { pause: 0, kill: 6, others: 0 }],
    ['all', { pause: 12, kill: 6, others: 8 }],
  ] as const)('with %s strikes as requested', (choice, expected) => {
    const { strikes, lostResponses } = planFaults(5, ids, choice);
    const count = (kind: string): number => [...strikes.values()].filter((each) => each.kind === kind).length;
    const others = lostResponses.size;
    expect({ pause: count('pause'), kill: count('kill'), others }).toEqual(expected);
  });

  it.each([
    [36, { strikes: 18, lostResponses: 8 }],
    [6, { strikes: 3, lostResponses: 2 }],
    [3, { strikes: 2, lostResponses: 1 }],
    [1, { strikes: 1, lostResponses: 0 }],
    [0, { strikes: 0, lostResponses: 0 }],
  ])('gives each kind of trouble its share of %d invoices', (invoices, expected) => {
    const { strikes, lostResponses } = planFaults(5, ids.slice(0, invoices), 'all');
    expect({ strikes: strikes.size, lostResponses: lostResponses.size }).toEqual(expected);
  });

  it('strikes every step in small files as well, with one seed or another', () => {
    for (const kind of ['pause', 'kill']) {
      const struck = Array.from({ length: 40 }, (_, seed) =>
        [...planFaults(seed, ids.slice(0, 3), 'all').strikes.values()].find((each) => each.kind === kind),
      );
      expect(new Set(struck.map((fault) => fault?.step))).toEqual(new Set(STEPS));
    }
  });
});
