import { gate, ManualClock, outcomeOf, settled } from '../../../test/lock-bench.js';
import { memoryIdempotencyStore } from '../../stores/memory/index.js';
import { IdempotencyService } from '../idempotency-service.js';
import { type RecordTransactions } from '../store/idempotency-store.js';

/** Every claim is granted, and goes when the body fails. */
const transactions: RecordTransactions = {
  requireReady: () => undefined,
  renewable: () => true,
  settleWithin: () => Promise.reject(new Error('no call claims outside')),
  async claimWithin(_claim, _isolation, work) {
    const claimed = { kind: 'claimed', fence: 1, attempt: 1, takenOver: false } as const;
    await work(claimed, undefined);
    return claimed;
  },
};

describe('a call whose claim was rolled back with its transaction', () => {
  it('leaves no record that seems to run, when the claim that was to note its failure arrives late', async () => {
    const clock = new ManualClock();
    const store = Object.assign(memoryIdempotencyStore({ clock }), { transactions });
    const calls = new IdempotencyService({ store, clock });
    const claim = store.claim.bind(store);
    const arrives = gate();
    jest.spyOn(store, 'claim').mockImplementationOnce((...args) => arrives.passed.then(() => claim(...args)));
    const boom = new Error('boom');
    const failing = (): Promise<string> => Promise.reject(boom);
    const call = outcomeOf(calls.runOnce('k', { transactional: { claim: 'inside' } }, failing));
    await clock.advance(5_000);
    expect(await call).toBe(boom);
    arrives.open();
    await settled();
    expect(await calls.inspect('k')).toMatchObject({ state: 'absent', attempt: 1 });
    expect(clock.armed).toBe(0);
  });
});

it('a first attempt that claims inside its transaction runs without asking onCrash', async () => {
  const clock = new ManualClock();
  const store = Object.assign(memoryIdempotencyStore({ clock }), { transactions });
  const calls = new IdempotencyService({ store, clock });
  const onCrash = jest.fn(() => ({ completed: 'found at the provider' }));
  expect(await calls.runOnce('k', { transactional: { claim: 'inside' }, onCrash }, () => 'paid')).toBe(
    'paid',
  );
  expect(onCrash).not.toHaveBeenCalled();
});
