import { gate, lockBench, outcomeOf, settled } from '../../../test/lock-bench.js';
import { after, connectionRefused, noResponse } from '../../../test/scripted-store.js';
import type { Clock } from '../runtime/clock.js';
import { PartialRenewalError } from '../store/store-responses.js';

const KEY = 'invoice:1';
const TTL = { ttlMs: 3_000 };

const troubles: readonly (readonly [what: string, renew: (clock: Clock) => Promise<never>])[] = [
  ['is rejected', connectionRefused],
  ['gets no response', noResponse],
  ['is rejected after its timeout', (clock) => after(clock, 1_500, connectionRefused)],
  ['is rejected after the lease has ended', (clock) => after(clock, 20_000, connectionRefused)],
];

describe('a renewal that', () => {
  const unhandled: unknown[] = [];
  const note = (reason: unknown): void => void unhandled.push(reason);

  beforeEach(() => void process.on('unhandledRejection', note));
  afterEach(() => {
    process.off('unhandledRejection', note);
    expect(unhandled).toEqual([]);
  });

  it.each(troubles)('%s each time fails only the awaited call, at the deadline', async (_, renew) => {
    const { clock, store, locks } = lockBench();
    store.onRenew = () => renew(clock);
    const pause = gate();
    const aborted = jest.fn();
    const call = outcomeOf(
      locks.withLock(KEY, TTL, (lease) => {
        lease.signal.addEventListener('abort', aborted);
        return pause.passed;
      }),
    );
    await clock.advance(2_967);
    expect(aborted).not.toHaveBeenCalled();
    await clock.advance(1);
    expect(aborted).toHaveBeenCalledTimes(1);
    pause.open();
    expect(await call).toMatchObject({ code: 'LEASE_LOST', reason: 'expired' });
    await clock.advance(60_000);
    await settled();
    expect(clock.armed).toBe(0);
  });

  it.each(troubles)('%s the first time costs nothing', async (_, renew) => {
    const { clock, store, locks } = lockBench();
    store.onRenew = (_claims, forward) => (store.renewals.length === 1 ? renew(clock) : forward());
    const lease = await locks.acquire(KEY, TTL);
    await clock.advance(60_000);
    lease.assertHeld();
    expect(await lease.release()).toBe('released');
    await settled();
  });

  it.each([
    ['is confirmed', () => Promise.resolve(['renewed'])],
    ['is rejected', connectionRefused],
  ])('%s after a pause beyond the deadline only reveals the loss', async (_, respond) => {
    const { clock, store, locks, events } = lockBench();
    const arrival = gate();
    store.onRenew = () => arrival.passed.then((): unknown => respond());
    const lease = await locks.acquire(KEY, TTL);
    await clock.advance(1_000);
    clock.block(2_000);
    arrival.open();
    await settled();
    expect(events.map(({ type }) => type)).toEqual(['acquired', 'lease-lost']);
    expect(lease.state).toEqual({ kind: 'lease-lost', reason: 'expired' });
  });

  it('is decided for only some leases of its batch leaves only the others uncertain', async () => {
    const { clock, store, locks } = lockBench();
    store.onRenew = () =>
      Promise.reject(new PartialRenewalError('row locked', ['renewed', undefined, 'lost']));
    const leases = await Promise.all(['a', 'b', 'c'].map((key) => locks.acquire(key, TTL)));
    await clock.advance(1_000);
    expect(leases.map(({ state }) => state.kind)).toEqual(['acquired', 'uncertain', 'lease-lost']);
  });
});
