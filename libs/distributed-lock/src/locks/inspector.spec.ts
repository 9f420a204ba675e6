import { gate, lockBench, ManualClock, outcomeOf, settled } from '../../test/lock-bench.js';
import { after, connectionRefused, noResponse } from '../../test/scripted-store.js';
import { memoryStore } from '../stores/memory/index.js';
import { type Fence, FencedOutError, type Lease, type LockStore } from '../core/index.js';
import { LockService } from './lock-service.js';

const KEY = 'invoice:1';

let clock: ManualClock;
let store: LockStore;
/** Two processes that share the store. */
let application: LockService;
let operator: LockService;

beforeEach(() => {
  clock = new ManualClock();
  store = memoryStore({ clock });
  application = new LockService({ stores: { default: store }, clock });
  operator = new LockService({ stores: { default: store }, clock });
});

function hideExpiry(): void {
  const look = store.look?.bind(store);
  jest.spyOn(store, 'look').mockImplementation(async (key) => {
    const holder = await look?.(key, 0);
    return holder ? { ...holder, remainingMs: null } : null;
  });
}

const forceRelease = ({ key, token }: Lease): Promise<unknown> =>
  outcomeOf(operator.forceRelease(key, { token, reason: 'stuck' }));

describe('a store that cannot be inspected', () => {
  it('is reported as a mistake, and not as an outage', async () => {
    const { locks } = lockBench();
    expect([await outcomeOf(locks.show(KEY)), await outcomeOf(locks.list())]).toMatchObject([
      { code: 'LOCK_CONFIG_INVALID', message: expect.stringContaining('cannot report who holds a lock') },
      { code: 'LOCK_CONFIG_INVALID', message: expect.stringContaining('keeps no list of its locks') },
    ]);
  });
});

describe('list()', () => {
  it('returns 100 locks by default', async () => {
    await Promise.all(Array.from({ length: 101 }, (_, i) => application.acquire(`invoice:${i}`)));
    await clock.advance(2_000);
    expect((await operator.list()).held).toHaveLength(100);
  });

  it("has the remaining time from the holder's report if the store does not know it", async () => {
    const lease = await application.acquire(KEY);
    await clock.advance(2_500);
    hideExpiry();
    expect((await operator.list()).held).toMatchObject([{ key: KEY, remainingMs: lease.remainingMs }]);
  });
});

describe('forceRelease()', () => {
  it.each(['free', 'held by the next owner'])(
    'releases nothing if the key has become %s since it was read',
    async (state) => {
      const lease = await application.acquire(KEY);
      let next: Lease | undefined;
      jest.spyOn(store, 'release').mockImplementationOnce(async (request) => {
        await lease.release();
        if (state !== 'free') next = await application.acquire(KEY);
        return store.release(request, 0);
      });
      expect(await forceRelease(lease)).toMatchObject({
        released: false,
        holder: next ? { token: next.token } : null,
      });
    },
  );

  it('terminates work that hangs in another process, and no work that has lost its lock otherwise', async () => {
    const hang = async (key: string): Promise<Lease> => {
      const started = gate<Lease>();
      // The inner lock is free only when its call has been terminated.
      void outcomeOf(
        application.withLock(key, (lease) =>
          application.withLock(`row-of-${key}`, () => (started.open(lease), noResponse())),
        ),
      );
      return started.passed;
    };
    const [forced, evicted] = [await hang(KEY), await hang('invoice:2')];
    await forceRelease(forced);
    await store.release({ key: evicted.key, ownerId: evicted.ownerId, keepForMs: 0 }, 0);
    await clock.advance(20_000);
    expect(application.overview().held.map(({ key }) => key)).toEqual(['row-of-invoice:2']);
  });

  describe('with a fence', () => {
    const fencedOut = (): Promise<never> => Promise.reject(new FencedOutError('newer owner'));
    let lease: Lease;

    /** An open transaction of the holder blocks the first evictions, for a second each. */
    function blockFence(blockedTries: number, atEnd: NonNullable<Fence['evict']>): void {
      let tries = 0;
      operator.fences.add({
        raise: settled,
        evict: (...args) =>
          (tries += 1) > blockedTries ? atEnd(...args) : after(clock, 1_000, async () => 'blocked' as const),
      });
    }

    beforeEach(async () => void (lease = await application.acquire(KEY)));

    it('passes the next token to accept() of a custom fence, before it frees the key', async () => {
      const seen: unknown[] = [];
      operator.fences.add({
        raise: settled,
        accept: async ({ token }) => void seen.push(token, (await operator.show(KEY)).holder?.token),
      });
      expect(await forceRelease(lease)).toMatchObject({ released: true });
      expect(seen).toEqual([lease.token + 1, lease.token]);
    });

    it.each([
      ['STORE_UNAVAILABLE', connectionRefused],
      ['FENCED_OUT', fencedOut],
    ])('leaves the lock with its holder if the fence fails with %s', async (code, evict) => {
      operator.fences.add({ raise: settled, evict });
      expect(await forceRelease(lease)).toMatchObject({ code });
      expect((await operator.show(KEY)).holder?.token).toBe(lease.token);
    });

    it('succeeds, and spares the next owner, if that has already raised the fence', async () => {
      let next: Lease | undefined;
      const evict = async (): Promise<never> => {
        await lease.release();
        next = await application.acquire(KEY);
        return fencedOut();
      };
      operator.fences.add({ raise: settled, evict });
      expect(await forceRelease(lease)).toMatchObject({ released: true, holder: { token: lease.token } });
      expect(await operator.show(KEY)).toMatchObject({ holder: { token: next?.token } });
    });

    it.each([
      ['has been raised', () => Promise.resolve('fenced' as const), { released: true }],
      ['has a newer token', fencedOut, { released: true }],
      ['fails', connectionRefused, { code: 'STORE_UNAVAILABLE', cause: { message: 'connection refused' } }],
    ])('frees the key at once if the fence is blocked, and ends when that %s', async (_, atEnd, expected) => {
      blockFence(3, atEnd);
      const call = forceRelease(lease).then((answer) => [answer, clock.monotonicMs()]);
      await clock.advance(1_000);
      expect((await operator.show(KEY)).holder).toBeNull();
      await clock.advance(5_000);
      expect(await call).toMatchObject([expected, 3_000]);
    });

    it.each([
      ['the rest of the lease', () => undefined, 16_000],
      ['five seconds if the store reports no expiry', hideExpiry, 6_000],
    ])('gives up on a blocked fence after %s', async (_, prepare, endMs) => {
      prepare();
      blockFence(Infinity, noResponse);
      const call = forceRelease(lease).then((answer) => [answer, clock.monotonicMs()]);
      await clock.advance(20_000);
      expect(await call).toMatchObject([
        { code: 'STORE_UNAVAILABLE', message: expect.stringContaining('still blocks the next owner') },
        endMs,
      ]);
    });
  });
});
