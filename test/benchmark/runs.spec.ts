import { medianOfRuns } from '../../bench/report/runs.mjs';
import type { Cell } from '../../bench/setup/results.mjs';

const runOf = (...rows: Cell[][]) => ({ title: 'A table', head: [], rows });
const rate = (figure: number) => ({ figure, low: figure - 1, high: figure + 1 });

describe('the published table of the benchmark', () => {
  it('has the median of each cell, whichever run that is from', () => {
    const { rows } = medianOfRuns([
      runOf(['first', rate(900), '0.50', [3, 20], '9,000'], ['second', rate(20), 1]),
      runOf(['first', rate(1_100), '10.00', [1, 30], '12,000'], ['second', rate(10), 3]),
      runOf(['first', rate(1_000), '2.00', [2, 10], '11,000'], ['second', rate(30), 2]),
    ]);
    expect(rows).toEqual([
      ['first', { figure: 1_000, low: 900, high: 1_100 }, '2.00', [2, 20], '11,000'],
      ['second', { figure: 20, low: 10, high: 30 }, 2],
    ]);
  });

  it.each([1, 2, 4])('cannot be made of %d runs', (length) => {
    expect(() => medianOfRuns(Array.from({ length }, () => runOf([1])))).toThrow('median of 3 runs');
  });
});
