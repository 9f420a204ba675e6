import { gate } from '../../../test/lock-bench.js';
import { SlowStatements } from './slow-statements.js';

describe('SlowStatements', () => {
  beforeEach(() => jest.useFakeTimers());
  afterEach(() => jest.useRealTimers());

  function watchOne() {
    const statement = gate();
    const startMs = performance.now();
    const checkedAtMs: number[] = [];
    const ended = new SlowStatements(200).watch(statement.passed, async () => {
      checkedAtMs.push(performance.now() - startMs);
    });
    return { checkedAtMs, end: () => (statement.open(), ended) };
  }

  it('checks a statement once in each interval', async () => {
    const { checkedAtMs, end } = watchOne();
    await jest.advanceTimersByTimeAsync(500);
    await end();

    expect(checkedAtMs).toEqual([200, 400]);
  });

  it('stops its timer once no statement runs', async () => {
    const { checkedAtMs, end } = watchOne();
    await end();
    await jest.advanceTimersByTimeAsync(500);

    expect([checkedAtMs, jest.getTimerCount()]).toEqual([[], 0]);
  });
});
