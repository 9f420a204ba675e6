import { LockService, memoryStore, type LockStore } from 'nestjs-distributed-lock';

import { eventually } from '../../support/eventually.js';
import { describeWithServers, type TestServer } from '../../support/servers/index.js';
import { lockServers } from '../../support/stores.js';
import { lockStoreAt } from '../../support/store-places.js';

const LISTS = /^(?:memory|redis|postgres|mariadb|mysql|mongodb)$/;
const TTL = { ttlMs: 60_000, waitMs: 0 };

function reportsWhoHoldsIt(kind: string, connect: () => Promise<LockStore>): void {
  const open: LockService[] = [];
  const replica = async (name: string, namespace = 'shop'): Promise<LockService> => {
    const locks = new LockService({ name, stores: { default: await connect() }, namespace });
    open.push(locks);
    return locks;
  };
  afterEach(async () => {
    await Promise.all(open.splice(0).map((locks) => locks.close(0)));
  });

  it('names the holder in the error, in the event and for show()', async () => {
    const [one, other] = [await replica('billing-1'), await replica('billing-2')];
    const lease = await one.acquire('invoice:42', TTL);
    const rejected: unknown[] = [];
    other.events.subscribe((event) => void (event.type === 'refused' && rejected.push(event)));
    const holder = { name: 'billing-1', token: lease.token };
    await expect(other.acquire('invoice:42', TTL)).rejects.toMatchObject({
      code: 'LOCK_TIMEOUT',
      message: expect.stringMatching(
        /: billing-1 (?:has held it for \d+ ms|holds it)\. The work did not start/,
      ),
      holder,
    });
    expect(rejected).toMatchObject([{ key: 'invoice:42', code: 'LOCK_TIMEOUT', holder }]);
    expect(await other.show('invoice:42')).toMatchObject({
      qualifiedKey: 'shop:invoice:42',
      holder,
      waiting: [],
    });
    await lease.release();
    expect(await other.show('invoice:42')).toMatchObject({ holder: null, remainingMs: null });
  });

  it('takes a lock from a holder that hangs, and from no other', async () => {
    const [one, other] = [await replica('billing-1'), await replica('billing-2')];
    const lease = await one.acquire('invoice:42', TTL);
    const { token } = lease;
    const wrong = await other.forceRelease('invoice:42', { token: token - 1, reason: 'a test' });
    expect(wrong).toMatchObject({ released: false, holder: { name: 'billing-1', token } });
    const events: unknown[] = [];
    other.events.subscribe((event) => void events.push(event));
    const done = await other.forceRelease('invoice:42', { token, reason: 'it hangs' });
    expect(done).toMatchObject({ released: true, holder: { name: 'billing-1', token } });
    expect(events).toMatchObject([
      { type: 'released-by-hand', key: 'invoice:42', token, reason: 'it hangs' },
    ]);
    const next = await other.acquire('invoice:42', TTL);
    expect(next.token).toBeGreaterThan(token);
    const late = await one.forceRelease('invoice:42', { token, reason: 'too late' });
    expect(late).toMatchObject({ released: false, holder: { name: 'billing-2', token: next.token } });
    expect(next.state.kind).toBe('acquired');
    // The old holder is notified when it renews.
    await expect(lease.extend(TTL.ttlMs)).rejects.toMatchObject({ code: 'LEASE_LOST' });
  });

  if (!LISTS.test(kind))
    it('says that it cannot list its locks', async () => {
      const one = await replica('billing-1');
      await expect(one.list()).rejects.toThrow(
        `keeps no list of its locks. Look up one key: show('invoice:42')`,
      );
    });
  else
    it('lists what all processes hold and wait for', async () => {
      const [one, other] = [await replica('billing-1'), await replica('billing-2')];
      const { token } = await one.acquire('invoice:42', { ...TTL, waitMs: 30_000 });
      const gaveUp = new AbortController();
      const waiting = other.acquire('invoice:42', { waitMs: 60_000, signal: gaveUp.signal });
      await eventually(async () =>
        expect(await other.list({ prefix: 'invoice:' })).toMatchObject({
          held: [
            { key: 'invoice:42', template: 'invoice:…', holder: { name: 'billing-1', token }, ttlMs: 60_000 },
          ],
          waiting: [{ key: 'invoice:42', name: 'billing-2', calls: 1 }],
        }),
      );
      expect(await other.list({ prefix: 'payout:' })).toEqual({ held: [], waiting: [] });
      const neighbour = await replica('orders-1', 'orders');
      expect(await neighbour.list()).toEqual({ held: [], waiting: [] });
      expect((await one.show('invoice:42')).waiting).toMatchObject([{ name: 'billing-2', calls: 1 }]);
      gaveUp.abort(new Error('enough'));
      await expect(waiting).rejects.toThrow('enough');
      // Its holder has not been notified yet, and still reports that it has the lock.
      await other.forceRelease('invoice:42', { token, reason: 'a test' });
      expect((await other.list()).held).toEqual([]);
    });
}

describe('Who holds it, in memory', () => {
  const store = memoryStore();
  reportsWhoHoldsIt('memory', () => Promise.resolve(store));
});

for (const server of lockServers) {
  describeWithServers([server.kind], `Who holds it, on ${server.kind}`, () => {
    let running: TestServer;
    beforeAll(async () => {
      running = await server.start();
    });
    afterAll(() => running.stop());
    reportsWhoHoldsIt(server.kind, async () => {
      const store = lockStoreAt({ place: server.place(running.port) });
      await store.open?.();
      return store;
    });
  });
}
