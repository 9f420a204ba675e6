import { gate, lockBench, outcomeOf, settled } from '../../../test/lock-bench.js';
import { contextLeases, currentLease, requireToken } from './context.js';
import type { Lease } from './lease.js';

const FROM = 'account:1';
const TO = 'account:2';

describe('several keys', () => {
  it('are all held while the work runs, and free afterwards', async () => {
    const { store, locks } = lockBench();
    await locks.withLock([TO, FROM], () => {
      expect(
        locks
          .overview()
          .held.map(({ key }) => key)
          .sort(),
      ).toEqual([FROM, TO]);
    });
    expect(store.releases).toHaveLength(2);
    expect(locks.busy).toBe(false);
  });

  it('are acquired in the same order by all callers, so two transfers never deadlock', async () => {
    const { locks } = lockBench();
    const done: string[] = [];
    const transfer = (from: string, to: string): Promise<unknown> =>
      locks.withLock([from, to], async () => {
        await settled();
        done.push(`${from} ${to}`);
      });
    await Promise.all([transfer(FROM, TO), transfer(TO, FROM), transfer(FROM, TO)]);
    expect(done).toHaveLength(3);
  });

  it('are acquired once when they are equal', async () => {
    const { store, locks } = lockBench();
    const token = await locks.withLock([FROM, FROM], (lease) => lease.token);
    expect(store.acquires).toHaveLength(1);
    expect(token).toBeGreaterThan(0);
  });

  it('are rejected when the list is empty, and the error names the fix', async () => {
    const { locks } = lockBench();
    await expect(locks.withLock([], () => 'ran')).rejects.toMatchObject({
      code: 'LOCK_KEY_INVALID',
      message: expect.stringContaining('If the list may be empty, check'),
    });
  });

  it('are all or nothing: when one stays busy, the work does not start, and the others are free again', async () => {
    const { clock, locks } = lockBench();
    const end = gate();
    const holding = locks.withLock(TO, () => end.passed);
    await settled();
    const transfer = outcomeOf(locks.withLock([FROM, TO], { waitMs: 100 }, () => 'ran'));
    await clock.advance(100);
    expect(await transfer).toMatchObject({ code: 'LOCK_TIMEOUT', outcome: 'not-started', key: TO });
    expect(await locks.withLock(FROM, { waitMs: 0 }, () => 'free')).toBe('free');
    end.open();
    await holding;
    expect(locks.busy).toBe(false);
  });

  it('have a token each; reading a plain token throws, and the error names the fix', async () => {
    const { locks } = lockBench();
    await locks.withLock([FROM, TO], (lease) => {
      expect(lease.tokenOf(FROM)).toBe(currentLease(FROM)?.token);
      expect(lease.tokenOf(TO)).toBe(requireToken(TO).token);
      expect(lease.tokenOf(FROM)).not.toBe(lease.tokenOf(TO));
      expect(() => lease.token).toThrow(`lease.tokenOf('${FROM}')`);
      expect(() => requireToken().token).toThrow(`fencingHeaders('${FROM}')`);
      expect(() => lease.tokenOf('account:3')).toThrow('account:3');
    });
  });

  it('end together: when one is lost, the signal aborts and the lease is no longer held', async () => {
    const { locks } = lockBench();
    const error = await outcomeOf(
      locks.withLock([FROM, TO], (lease) => {
        expect(lease.signal.aborted).toBe(false);
        currentLease(TO)?.lose('taken-over');
        expect(lease.signal.aborted).toBe(true);
        expect(() => lease.assertHeld()).toThrow(TO);
        return 'done';
      }),
    );
    expect(error).toMatchObject({ code: 'LEASE_LOST', key: TO, value: 'done' });
    expect(locks.busy).toBe(false);
  });

  it('can be passed on, all or one of them', async () => {
    const { store, locks } = lockBench();
    const tokens = await locks.withLock([FROM, TO], async (lease) => [
      await locks.withLock(TO, { lease }, (inner) => inner.token === lease.tokenOf(TO)),
      await locks.withLock([TO, FROM], { lease }, (inner) => inner.tokenOf(FROM) === lease.tokenOf(FROM)),
      await locks.withLock([TO, FROM], { lease }, (outer) =>
        locks.withLock(FROM, { lease: outer }, (inner) => inner.token === lease.tokenOf(FROM)),
      ),
    ]);
    expect(tokens).toEqual([true, true, true]);
    expect(store.acquires).toHaveLength(2);
  });

  it('are not passed on with a lease that lacks one of them', async () => {
    const { locks } = lockBench();
    const inner = await locks.withLock(FROM, (lease) =>
      outcomeOf(locks.withLock([FROM, TO], { lease }, () => 'ran')),
    );
    expect(inner).toMatchObject({ code: 'LOCK_CONFIG_INVALID' });
  });

  it('are acquired and released explicitly, and work started later runs under them', async () => {
    const { locks } = lockBench();
    const lease = await locks.acquire([FROM, TO]);
    expect(contextLeases()).toEqual([]);
    const seen = await lease.run(() => contextLeases().map(({ key }) => key));
    expect([...seen].sort()).toEqual([FROM, TO]);
    expect(await lease.release()).toBe('released');
    expect(locks.busy).toBe(false);
    expect(() => lease.assertHeld()).toThrow(expect.objectContaining({ code: 'LOCK_NOT_HELD' }));
  });

  it('are tried once by tryAcquire()', async () => {
    const { clock, locks } = lockBench();
    const other = await locks.acquire(TO);
    const busy = locks.tryAcquire([FROM, TO]);
    await clock.advance(1);
    expect(await busy).toBeNull();
    await other.release();
    const lease = (await locks.tryAcquire([FROM, TO])) as Lease;
    await lease.release();
    expect(locks.busy).toBe(false);
  });
});

describe('the signal of several keys', () => {
  it('is aborted from the start if one of them was lost before it is first read', async () => {
    const { clock, store, locks } = lockBench();
    const lease = await locks.acquire([FROM, TO], { ttlMs: 3_000 });
    await store.giveToAnother(TO);
    await clock.advance(1_000);
    expect(lease.signal.reason).toMatchObject({ code: 'LEASE_LOST', key: TO });
  });
});
