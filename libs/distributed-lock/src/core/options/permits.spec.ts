import { setTimeout as pause } from 'node:timers/promises';

import { ScriptedStore } from '../../../test/scripted-store.js';
import { memoryStore } from '../../stores/memory/index.js';
import { contextLeases, currentLease } from '../leases/context.js';
import { LockService } from '../../locks/index.js';
import { systemClock } from '../runtime/clock.js';
import type { LockEvent } from '../events/events.js';
import type { LockClaim, LockStore } from '../store/store.js';

const KEY = 'tenant:7';
const TWO = { permits: 2, ttlMs: 60_000 };

/** Two processes that share a store. */
function twoServices(): { one: LockService; other: LockService; claims: LockClaim[] } {
  const store: LockStore = memoryStore();
  const claims: LockClaim[] = [];
  const { tryAcquire } = store;
  store.tryAcquire = (claim, timeoutMs) => {
    claims.push(claim);
    return tryAcquire.call(store, claim, timeoutMs);
  };
  const [one, other] = ['billing-1', 'billing-2'].map(
    (name) => new LockService({ name, stores: { default: store } }),
  ) as [LockService, LockService];
  return { one, other, claims };
}

describe('permits', () => {
  it('admit that many calls, of one process or of several, and the next one as soon as one has ended', async () => {
    const { one, other, claims } = twoServices();
    const first = await one.acquire(KEY, TWO);
    const second = await one.acquire(KEY, TWO);
    expect(await other.tryAcquire(KEY, TWO)).toBeNull();
    const waiting = [
      one.acquire(KEY, { ...TWO, waitMs: 60_000 }),
      other.acquire(KEY, { ...TWO, waitMs: 60_000 }),
    ];
    await pause(300);
    const sent = claims.length;
    await Promise.all([first.release(), second.release()]);
    const next = await Promise.all(waiting);
    expect(sent).toBeLessThanOrEqual(7); // waiters are notified, and do not poll
    expect(await one.tryAcquire(KEY, TWO)).toBeNull();
    await Promise.all(next.map((lease) => lease.release()));
    expect([one.busy, other.busy]).toEqual([false, false]);
  });

  it('become free when their owner has lost them or stops', async () => {
    const { one, other } = twoServices();
    await one.acquire(KEY, { ...TWO, ttlMs: 60 });
    const lost = await one.acquire(KEY, TWO);
    lost.lose('max-hold');
    await lost.release();
    await other.acquire(KEY, TWO);
    await one.close(0);
    await other.acquire(KEY, { ...TWO, waitMs: 0 });
    expect(await other.tryAcquire(KEY, TWO)).toBeNull();
    await other.close(0);
  });

  it('of another number, and an exclusive lock, are rejected while the key is held', async () => {
    const { one, other } = twoServices();
    const permit = await one.acquire(KEY, TWO);
    const rejection = (text: string) => ({
      code: 'LOCK_CONFIG_INVALID',
      outcome: 'not-started',
      message: expect.stringContaining(text),
    });
    for (const service of [one, other]) {
      await expect(service.acquire(KEY)).rejects.toMatchObject(
        rejection('"tenant:7" is in use with { permits: 2 }, and this call requests it without permits.'),
      );
      await expect(service.acquire(KEY, { permits: 3 })).rejects.toMatchObject(
        rejection('requests it with { permits: 3 }. The work did not start. Use the same number'),
      );
    }
    await permit.release();
    await one.withLock(KEY, async (lock) => {
      for (const service of [one, other])
        await expect(service.acquire(KEY, TWO)).rejects.toMatchObject(rejection('is in use without permits'));
      await expect(one.withLock(KEY, { ...TWO, lease: lock }, () => 'ran')).rejects.toMatchObject(
        rejection('is in use without permits'),
      );
    });
  });

  it('protect no writes: they have no token, and guards do not find them', async () => {
    const { one } = twoServices();
    await one.withLock(KEY, TWO, (lease) => {
      expect(() => lease.token).toThrow('A permit of "tenant:7" has no fencing token');
      expect(currentLease()).toBe(lease);
      expect(contextLeases()).toEqual([]);
    });
  });

  it('can be passed on, and nested calls share one', async () => {
    const { one } = twoServices();
    await one.withLock(KEY, { ...TWO, permits: 1 }, async (lease) => {
      expect(await one.withLock(KEY, { permits: 1, lease }, () => 'nested')).toBe('nested');
    });
  });

  it('warn of a possible deadlock if a nested call takes a second one', async () => {
    const { one } = twoServices();
    const advice: string[] = [];
    one.events.subscribe((event) => event.type === 'own-chain-wait' && advice.push(event.advice));
    await one.withLock(KEY, TWO, (lease) => one.withLock(KEY, { ...TWO, lease }, () => 1));
    expect(advice).toEqual([]);
    await one.withLock(KEY, TWO, () => one.withLock(KEY, TWO, () => 1));
    expect(advice).toEqual([
      expect.stringMatching(/^This call needs a second permit.*deadlock.*Pass the lease on/),
    ]);
  });

  it('are reported individually, with their holders and events', async () => {
    const { one, other } = twoServices();
    const events: LockEvent[] = [];
    one.events.subscribe((event) => events.push(event));
    await one.acquire(KEY, TWO);
    const second = await other.acquire(KEY, TWO);
    const { token } = second.hold;
    expect(await one.show(KEY)).toMatchObject({
      permits: 2,
      holder: { name: 'billing-1' },
      others: [{ name: 'billing-2', token }],
    });
    expect(one.overview().held).toMatchObject([{ key: KEY, permits: 2, holder: { name: 'billing-1' } }]);
    await expect(one.acquire(KEY, { ...TWO, waitMs: 0 })).rejects.toMatchObject({
      code: 'LOCK_TIMEOUT',
      message: expect.stringMatching(
        /^No permit of "tenant:7" was free after \d+ ms: billing-1 has held one for/,
      ),
    });
    expect(await one.forceRelease(KEY, { token, reason: 'it hangs' })).toMatchObject({
      released: true,
      holder: { name: 'billing-2' },
    });
    expect((await one.show(KEY)).others).toEqual([]);
    expect(events.map(({ type }) => type)).toEqual(['acquired', 'refused', 'released-by-hand']);
    await Promise.all([one.close(0), other.close(0)]);
  });

  it('are rejected by name if the store has none, or if their number is invalid', async () => {
    const scripted = new LockService({ stores: { default: new ScriptedStore(systemClock) } });
    expect(() => scripted.checkOptions(TWO)).toThrow('A scripted store has no permits');
    await expect(scripted.acquire(KEY, TWO)).rejects.toThrow('Omit permits, or name a store on Redis');
    const { one } = twoServices();
    for (const permits of [0, 1.5, Infinity, 'five' as unknown as number])
      await expect(one.acquire(KEY, { permits })).rejects.toThrow(
        'Write a whole number from 1 to 1000. A SQL store allows at most 100.',
      );
  });
});
