import { Backoff, backoffMs } from './backoff.js';

const delaysOf = (backoff: Backoff, length: number) => Array.from({ length }, () => backoff.nextMs());

describe('Backoff', () => {
  it('doubles its delay up to the limit, and starts again after a reset', () => {
    const backoff = new Backoff({ firstMs: 20, maxMs: 100 });
    expect(delaysOf(backoff, 5)).toEqual([20, 40, 80, 100, 100]);
    backoff.reset();
    expect(delaysOf(backoff, 2)).toEqual([20, 40]);
  });

  it('grows by the factor of its policy', () => {
    expect(delaysOf(new Backoff({ firstMs: 16, factor: 1.5 }), 4)).toEqual([16, 24, 36, 54]);
  });

  it('stays at the limit in an outage of any length', () => {
    expect(backoffMs({ firstMs: 50, maxMs: 1_000 }, 1e9)).toBe(1_000);
  });
});
