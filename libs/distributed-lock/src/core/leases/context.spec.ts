import { gate, lockBench, outcomeOf, settled } from '../../../test/lock-bench.js';
import {
  contextLeases,
  currentLease,
  receivedTokens,
  requireLease,
  requireToken,
  withReceivedTokens,
} from './context.js';

const KEY = 'invoice:1';

describe('a lease from acquire()', () => {
  it('is in no context until it is run', async () => {
    const { locks } = lockBench();
    const lease = await locks.acquire(KEY);
    expect(currentLease()).toBeUndefined();
    await lease.run(() => expect(currentLease()).toBe(lease));
    expect(currentLease()).toBeUndefined();
    await lease.release();
  });

  it('admits a nested call when it is passed, and never only because it is run', async () => {
    const { clock, store, locks } = lockBench();
    const lease = await locks.acquire(KEY);
    const running = lease.run(async () => {
      await locks.withLock(KEY, { lease }, ({ token }) => expect(token).toBe(lease.token));
      return Promise.all([
        outcomeOf(locks.withLock(KEY, { waitMs: 0 }, () => 'entered')),
        outcomeOf(locks.acquire(KEY, { waitMs: 0 })),
        locks.tryAcquire(KEY),
      ]);
    });
    await clock.advance(0);
    const busy = expect.objectContaining({ code: 'LOCK_TIMEOUT' });
    expect(await running).toEqual([busy, busy, null]);
    expect(store.acquires).toHaveLength(1);
    expect(await store.taken(KEY)).toBe(true);
    expect(await lease.release()).toBe('released');
    await expect(lease.run(() => undefined)).rejects.toMatchObject({ code: 'LOCK_NOT_HELD' });
    expect(locks.busy).toBe(false);
  });

  it('admits the next caller when it is released, even while its work continues', async () => {
    const { store, locks } = lockBench();
    const pause = gate();
    const lease = await locks.acquire(KEY);
    const running = lease.run(() => pause.passed);
    const next = locks.withLock(KEY, () => 'entered');
    await settled();
    expect(store.acquires).toHaveLength(1);
    await lease.release();
    expect(await next).toBe('entered');
    pause.open();
    await running;
    expect(locks.busy).toBe(false);
  });
});

describe('the body', () => {
  it('may throw before it returns a promise', async () => {
    const { store, locks } = lockBench();
    const call = locks.withLock(KEY, () => {
      throw new Error('broken');
    });
    await expect(call).rejects.toThrow('broken');
    expect(await store.taken(KEY)).toBe(false);
    expect(locks.busy).toBe(false);
  });

  it('may return a thenable that starts its work only when it is awaited, and that work is inside', async () => {
    const { locks } = lockBench();
    const query = {
      then(resolve: (value: unknown) => void) {
        resolve(currentLease()?.key);
      },
    };
    expect(await locks.withLock(KEY, () => query as Promise<string>)).toBe(KEY);
    const lease = await locks.acquire(KEY);
    expect(await lease.run(() => query as Promise<string>)).toBe(KEY);
    await lease.release();
  });

  it('of an outer lock gives the failure of an inner one the outcome "unknown", never a 4xx', async () => {
    const { store, locks } = lockBench();
    await store.giveToAnother('stock:7');
    let inner: unknown;
    const call = locks.withLock(KEY, async () => {
      const rejected = locks.withLock('stock:7', { waitMs: 0 }, () => undefined);
      await rejected.catch((error: unknown) => (inner = { ...(error as object) }));
      await rejected;
    });
    const outcome = await outcomeOf(call);
    expect(inner).toMatchObject({ outcome: 'not-started' });
    expect(outcome).toMatchObject({
      code: 'LOCK_TIMEOUT',
      key: 'stock:7',
      outcome: 'unknown',
      statusCode: 503,
    });
  });
});

describe('the context', () => {
  it('lists the holds of the chain, innermost first and each once', async () => {
    const { locks } = lockBench();
    await locks.withLock('a', (a) =>
      locks.withLock('b', (b) =>
        locks.withLock('a', { lease: a }, () => expect(contextLeases()).toEqual([a, b])),
      ),
    );
    expect(contextLeases()).toEqual([]);
  });

  it('returns the lease of the innermost lock, or of the named one', async () => {
    const { locks } = lockBench();
    await locks.withLock('a', (a) =>
      locks.withLock('b', async (b) => {
        expect([currentLease(), currentLease('a'), requireLease('b')]).toEqual([b, a, b]);
        await locks.withLock('a', { lease: a }, (own) => {
          expect(currentLease()).toBe(own);
          expect(currentLease('a')).toBe(own);
        });
        expect(requireLease()).toBe(b);
      }),
    );
  });

  it('never invents a lease', async () => {
    const { locks } = lockBench();
    expect(currentLease()).toBeUndefined();
    expect(() => requireLease()).toThrow(expect.objectContaining({ code: 'LOCK_NOT_HELD' }));
    await locks.withLock('a', () => {
      expect(currentLease('c')).toBeUndefined();
      expect(() => requireLease('c')).toThrow(expect.objectContaining({ code: 'LOCK_NOT_HELD', key: 'c' }));
    });
  });

  it('never falls back from a released innermost lock to the enclosing one, which may belong to another caller', async () => {
    const { locks } = lockBench();
    await locks.withLock('a', (a) =>
      locks.withLock('b', async (b) => {
        await b.release();
        expect(currentLease()).toBeUndefined();
        expect(() => requireLease()).toThrow(/"b" has been released/);
        expect(currentLease('a')).toBe(a);
      }),
    );
  });
});

describe('received tokens', () => {
  const INVOICE = { key: KEY, token: 7 };
  const ORDER = { key: 'order:1', token: 8 };

  it('have one entry for a key that an inner call has received again', async () => {
    const inner = { ...INVOICE };
    const tokens = await withReceivedTokens([INVOICE, ORDER], () =>
      withReceivedTokens([inner], receivedTokens),
    );
    expect(tokens).toEqual([INVOICE, ORDER]);
    expect(tokens[0]).toBe(inner);
  });

  it('must be selected by key if a call has received several', async () => {
    await withReceivedTokens([INVOICE, ORDER], () => {
      expect(() => requireToken()).toThrow('Several tokens were passed in ("invoice:1", "order:1")');
      expect(requireToken('order:1')).toBe(ORDER);
    });
  });
});
