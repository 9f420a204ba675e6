import { ManualClock, outcomeOf } from '../../../test/lock-bench.js';
import { after, noResponse } from '../../../test/scripted-store.js';
import { warningsIn } from '../../../test/spied-warnings.js';
import { memoryIdempotencyStore } from '../../stores/memory/index.js';
import { IdempotencyService } from '../idempotency-service.js';
import type { RecordTransactions } from '../store/idempotency-store.js';

const LEASE_MS = 3_000;

/** A transaction ends two leases after its work. `test/orm/silent-connection.matrix.spec.ts` covers the real databases. */
function setUp(outcome: 'settled' | 'refused', renew = () => Promise.resolve('lost' as const)) {
  const clock = new ManualClock();
  const transactions: RecordTransactions = {
    requireReady: () => undefined,
    renewable: () => true,
    claimWithin: () => Promise.reject(new Error('no call claims inside')),
    async settleWithin(_owned, _isolation, work) {
      await work(undefined);
      jest.spyOn(store, 'renew').mockImplementation(renew);
      return after(clock, 2 * LEASE_MS, () => Promise.resolve(outcome));
    },
  };
  const store = Object.assign(memoryIdempotencyStore({ clock }), { transactions });
  return { clock, calls: new IdempotencyService({ store, clock }) };
}

afterEach(() => jest.restoreAllMocks());

describe('a transactional call', () => {
  it.each([
    ['settled', 0],
    ['refused', 1],
  ] as const)('whose record is %s after a refused renewal reports %i lost leases', async (outcome, count) => {
    const { clock, calls } = setUp(outcome);
    const [onLoss, onAbort] = [jest.fn(), jest.fn()];
    calls.subscribe(({ type }) => void (type === 'lease-lost' && onLoss()));
    const call = calls.runOnce('fee', { transactional: true, leaseMs: LEASE_MS }, ({ signal }) =>
      signal.addEventListener('abort', onAbort),
    );
    await Promise.all([outcomeOf(call), clock.advance(3 * LEASE_MS)]);
    expect(onLoss).toHaveBeenCalledTimes(count);
    expect(onAbort).toHaveBeenCalledTimes(count);
  });

  it('reports no loss if its lease expires during a commit that blocks the renewals', async () => {
    const { clock, calls } = setUp('settled', noResponse);
    const events: string[] = [];
    calls.subscribe(({ type }) => void (type !== 'store-unanswered' && events.push(type)));
    const call = calls.runOnce('fee', { transactional: true, leaseMs: LEASE_MS }, () => 'booked');
    await clock.advance(3 * LEASE_MS);
    expect([await call, events]).toEqual(['booked', ['claimed', 'completed']]);
  });
});

describe('a call of one minute', () => {
  it.each([
    [1, { transactional: true, leaseMs: LEASE_MS }],
    [0, { transactional: true, leaseMs: 30_000 }],
    [0, { leaseMs: LEASE_MS }],
  ])('completes, and is logged %i times with %j', async (count, options) => {
    const { clock, calls } = setUp('settled');
    const warnings = jest.spyOn(process, 'emitWarning').mockImplementation(() => undefined);
    const call = calls.runOnce('fee', options, () => after(clock, 60_000, () => Promise.resolve('booked')));
    await clock.advance(90_000);
    expect(await call).toBe('booked');
    expect(warningsIn(warnings, 'CALL_OVERDUE')).toHaveLength(count);
  });
});
