import { requireUndisturbed, undisturbedRuns } from '../../bench/report/disturbance.mjs';

const runOf = (rates: number[], foreignShare = 0) => ({
  title: 'A table',
  head: [],
  rows: [],
  rates,
  foreignShare,
});

describe('the rule for disturbed runs of the benchmark', () => {
  const steady = [runOf([500, 640]), runOf([510, 680]), runOf([560, 700])];

  it('accepts three runs of about the same speed', () => {
    expect(requireUndisturbed(steady)).toEqual(steady);
  });

  it('refuses runs of different speeds, although their ratios agree', () => {
    const runs = [runOf([176, 281]), runOf([190, 310]), runOf([397, 661])];
    expect(() => requireUndisturbed(runs)).toThrow(/"A table" was not published.*factor of 2\.30/);
  });

  it('refuses runs that another program has slowed equally', () => {
    const runs = steady.map(({ rates }) => runOf(rates, 0.3));
    expect(() => requireUndisturbed(runs)).toThrow('Other programs took 30, 30, 30 %');
  });

  it.each([runOf([200, 300]), runOf([900, 1_200]), runOf([505, 650], 0.2)])(
    'needs a further run in place of one with the rates $rates',
    (disturbed) => {
      expect(undisturbedRuns([disturbed, ...steady.slice(1)])).toBeUndefined();
      expect(undisturbedRuns([disturbed, ...steady])).toEqual(steady);
    },
  );

  it.each([0.01, 1, 100])('decides the same if a contender is %d times as fast as the other', (factor) => {
    const accepts = (...rates: number[]) =>
      undisturbedRuns(rates.map((rate) => runOf([rate * factor, 100]))) !== undefined;
    expect([accepts(100, 110, 150), accepts(100, 110, 160)]).toEqual([true, false]);
  });
});
