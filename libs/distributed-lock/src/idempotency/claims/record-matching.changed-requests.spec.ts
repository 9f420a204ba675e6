import { gate, ManualClock, outcomeOf } from '../../../test/lock-bench.js';
import { memoryIdempotencyStore } from '../../stores/memory/index.js';
import { IdempotencyService } from '../idempotency-service.js';
import { type IdempotencyEvent } from '../outcomes/idempotency-events.js';
import { type RunOnceOptions } from '../options/idempotency-options.js';
import { type IdempotencyStore, type RecordTransactions } from '../store/idempotency-store.js';
import { fingerprintOf } from '../records/record-identity.js';

const LEASE_MS = 30_000;
const first = fingerprintOf({ event: 'evt_1', pending_webhooks: 2 });
const changed = fingerprintOf({ event: 'evt_1', pending_webhooks: 1 });

/** As a database has them, without a database. */
function transactionsOf(store: IdempotencyStore): RecordTransactions {
  return {
    requireReady: () => undefined,
    renewable: () => true,
    settleWithin: () => Promise.reject(new Error('not used here')),
    async claimWithin(claim, _isolation, work) {
      const response = await store.claim(claim, LEASE_MS);
      if (response.kind === 'claimed')
        await store.settle(claim.id, claim.ownerId, await work(response, undefined), LEASE_MS);
      return response;
    },
  };
}

/** A call of `evt_1` whose process was killed in the middle, and a service that receives it again. */
async function afterCrash(): Promise<{ again: IdempotencyService; events: IdempotencyEvent[] }> {
  const clock = new ManualClock();
  const store: IdempotencyStore = memoryIdempotencyStore({ clock });
  Object.assign(store, { transactions: transactionsOf(store) });
  const begun = gate();
  const killed = new IdempotencyService({ store, clock });
  void outcomeOf(
    killed.runOnce('evt_1', { fingerprint: first }, () => (begun.open(), new Promise(() => undefined))),
  );
  await begun.passed;
  clock.block(LEASE_MS);
  const events: IdempotencyEvent[] = [];
  return {
    events,
    again: new IdempotencyService({ store, clock, onEvent: (event) => void events.push(event) }),
  };
}

describe('a lost attempt that is repeated with other data', () => {
  it.each<[string, RunOnceOptions<boolean>]>([
    ['by itself', { onCrash: 'rerun' }],
    ['in a transaction', { transactional: { claim: 'inside' } }],
  ])('is the same call: claimed %s it is done, and an event reports the change', async (_how, options) => {
    const { again, events } = await afterCrash();
    expect(
      await again.runOnce('evt_1', { ...options, fingerprint: changed }, ({ takenOver }) => takenOver),
    ).toBe(true);
    expect(events).toEqual([
      expect.objectContaining({ type: 'claimed', attempt: 2, takenOver: true, changedRequest: true }),
      expect.objectContaining({ type: 'completed' }),
    ]);
  });

  it('says nothing of a change where there is none', async () => {
    const { again, events } = await afterCrash();
    await again.runOnce('evt_1', { fingerprint: first, onCrash: 'rerun' }, () => 1);
    expect(events[0]).toMatchObject({ type: 'claimed', takenOver: true });
    expect(events[0]).not.toHaveProperty('changedRequest');
  });

  it('leaves the decision to onCrash, as ever', async () => {
    const { again } = await afterCrash();
    const onCrash = jest.fn().mockResolvedValue({ completed: 'found' });
    expect(await again.runOnce('evt_1', { fingerprint: changed, onCrash }, () => 'ran')).toBe('found');
    expect(onCrash).toHaveBeenCalledTimes(1);
  });

  it('has an unknown outcome where it may not run again, and is never rejected as a reused key', async () => {
    const { again } = await afterCrash();
    const inside = { transactional: { claim: 'inside' } } as const;
    for (const options of [{ onCrash: 'reject' }, {}, inside] satisfies RunOnceOptions<number>[]) {
      const rejected = outcomeOf(again.runOnce('evt_1', { ...options, fingerprint: changed }, () => 1));
      expect(await rejected).toMatchObject({ code: 'IDEMPOTENCY_OUTCOME_UNKNOWN' });
    }
  });

  it('is done once: a later call with other data is rejected', async () => {
    const { again } = await afterCrash();
    await again.runOnce('evt_1', { fingerprint: changed, onCrash: 'rerun' }, () => 1);
    const rejected = outcomeOf(again.runOnce('evt_1', { fingerprint: fingerprintOf('other') }, () => 2));
    expect(await rejected).toMatchObject({ code: 'IDEMPOTENCY_KEY_REUSED' });
  });
});

it('runs a changed request if the running attempt fails between its claim and the read that verifies it', async () => {
  const clock = new ManualClock();
  const store = memoryIdempotencyStore({ clock });
  const calls = new IdempotencyService({ store, clock });
  const [begun, declined] = [gate(), gate()];
  const decline = () => (begun.open(), declined.passed.then(() => Promise.reject(new Error('declined'))));
  const first = outcomeOf(calls.runOnce('k', { fingerprint: 'visa' }, decline));
  await begun.passed;
  const read = store.read.bind(store);
  jest.spyOn(store, 'read').mockImplementationOnce((...args) => {
    declined.open();
    return first.then(() => read(...args));
  });
  expect(await calls.runOnce('k', { fingerprint: 'amex' }, () => 'paid')).toBe('paid');
});
