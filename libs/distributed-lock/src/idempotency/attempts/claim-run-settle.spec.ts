import { gate, lockBench, outcomeOf, settled } from '../../../test/lock-bench.js';
import { runInRequest, type RequestScope } from '../../core/index.js';
import { memoryIdempotencyStore } from '../../stores/memory/index.js';
import { IdempotencyService } from '../idempotency-service.js';

const WAIT_MS = 1_000;
const LEASE_MS = 30_000;

function setUp() {
  const { clock, locks } = lockBench();
  const store = memoryIdempotencyStore({ clock });
  const calls = new IdempotencyService({ store, clock, locks, defaults: { leaseMs: LEASE_MS } });
  return { clock, locks, store, calls };
}

describe('a call that has freed its record to wait for a lock', () => {
  async function waiting(onError = (error: Error): Promise<string> => Promise.reject(error)) {
    const { clock, locks, store, calls } = setUp();
    const holder = await locks.acquire('invoice');
    const failures: unknown[] = [];
    calls.subscribe((event) => void (event.type === 'failed' && failures.push(event)));
    const settle = jest.spyOn(store, 'settle');
    const work = jest.fn(() => 'paid');
    const around = (run: () => Promise<string>) =>
      locks.withLock('invoice', { waitMs: WAIT_MS }, run).catch(onError);
    const outcome = outcomeOf(calls.runOnce('k', { onCrash: 'stop', around }, work));
    await settled();
    const runDuplicate = async () => {
      await new IdempotencyService({ store, clock }).runOnce('k', {}, () => 'paid by a duplicate');
      await holder.release();
      await clock.advance(WAIT_MS);
    };
    return { clock, failures, settle, work, outcome, runDuplicate };
  }

  it('reports its timeout once, and does not free the record again', async () => {
    const { clock, failures, settle, outcome } = await waiting();
    await clock.advance(2 * WAIT_MS);
    expect(await outcome).toMatchObject({ code: 'LOCK_TIMEOUT', outcome: 'not-started' });
    expect(failures).toMatchObject([{ ending: 'freed', cause: { code: 'LOCK_TIMEOUT' } }]);
    expect(settle).toHaveBeenCalledTimes(1);
  });

  it('reports no failure if it replays the result of a duplicate', async () => {
    const { failures, outcome, runDuplicate } = await waiting();
    await runDuplicate();
    expect([await outcome, failures]).toEqual(['paid by a duplicate', []]);
  });

  it('replays that result even if `around` turns each error into a value', async () => {
    const { work, outcome, runDuplicate } = await waiting(() => Promise.resolve('try later'));
    await runDuplicate();
    expect(await outcome).toBe('paid by a duplicate');
    expect(work).not.toHaveBeenCalled();
  });
});

it('the record of a call is no longer renewed after finalErrors has thrown', async () => {
  const { clock, calls } = setUp();
  const finalErrors = {
    describe: (error: unknown) => (error as { response: { status: number } }).response.status,
    revive: () => new Error('replayed'),
  };
  const work = () => Promise.reject(new Error('no response'));
  await expect(calls.runOnce('k', { finalErrors }, work)).rejects.toThrow('status');
  await clock.advance(2 * LEASE_MS);
  expect(await calls.inspect('k')).toMatchObject({ state: 'lapsed' });
});

it('a request whose call has failed in its work may still compensate during a shutdown', async () => {
  const { locks, calls } = setUp();
  const request: RequestScope = {
    over: false,
    pending: { idempotent: 0, unprotected: 0 },
    enclosing: undefined,
  };
  const closing = gate();
  const handler = async () => {
    await outcomeOf(calls.runOnce('ship', {}, () => Promise.reject(new Error('sold out'))));
    await closing.passed;
    return calls.runOnce('refund', {}, () => 'refunded');
  };
  const response = outcomeOf(runInRequest(request, handler));
  await settled();
  const drained = locks.runtime.lifecycle.drain(WAIT_MS);
  closing.open();
  expect(await response).toBe('refunded');
  request.untrack?.();
  await drained;
});
