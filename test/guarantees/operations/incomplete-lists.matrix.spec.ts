// A list of stopped calls is complete, or it says that it is not. A slow or failed search is no outage.

import { LockMetricsModule } from 'nestjs-distributed-lock/metrics';
import { Registry } from 'prom-client';

import { deferred } from '../../support/deferred.js';
import { eventually } from '../../support/eventually.js';
import { describeOn } from '../../support/stores.js';
import { Replicas } from '../idempotency/crashing-replicas.js';

describeOn(['memory', 'redis', 'postgres', 'mariadb', 'sqlite', 'mongodb'], 'A list of calls', (start) => {
  const replicas = new Replicas(start);
  let restore = (): void => undefined;
  afterEach(() => restore());

  async function crash(id = '1') {
    const owner = await replicas.boot();
    await owner.begin(id);
    await owner.die();
  }

  /** @param beforeScan delays or fails each scan, as a large store does */
  async function boot(beforeScan: () => Promise<unknown>) {
    const registry = new Registry();
    const replica = await replicas.boot({ imports: [LockMetricsModule.forRoot({ registry })] });
    const { store } = replica;
    const scanner = store.openIndex ?? store;
    const scan = scanner.scan!.bind(scanner);
    const scans = jest.fn(async function* (timeoutMs: number) {
      await beforeScan();
      yield* scan(timeoutMs);
    });
    scanner.scan = scans;
    // Redis scans only once for all tests.
    const turns =
      store.openIndex &&
      jest
        .spyOn(store.openIndex, 'takeScanTurn')
        .mockImplementation(async () => ({ isDue: scans.mock.calls.length === 0, hasScanned: false }));
    restore = () => {
      turns?.mockRestore();
      delete scanner.scan;
    };
    const gauge = async (name: string) =>
      Number(new RegExp(`^idempotency_${name}\\S* (\\d+)`, 'm').exec(await registry.metrics())?.[1]);
    const polled = () => replica.calls.inspector.page('', 10, true);
    return { ...replica, scans, gauge, polled, turns };
  }

  const timedOut = () => Promise.reject(new Error('statement timeout'));
  const FAILED = 'Stopped calls may be missing, because the search for them has failed: statement timeout.';

  it('fails in unfinished(), in a look-up and in a selection if the search has failed', async () => {
    await crash();
    const { calls } = await boot(timedOut);
    const error = { code: 'LOCK_CONFIG_INVALID', message: expect.stringContaining(FAILED) };
    await expect(calls.unfinished()).rejects.toMatchObject(error);
    await expect(calls.inspector.search('nothing', 10)).rejects.toMatchObject(error);
    await expect(calls.inspector.selection.select({ text: 'payment' })).rejects.toMatchObject(error);
    expect(await calls.inspector.search('payment:1', 10)).toMatchObject({
      calls: [{ key: 'payment:1' }],
      incomplete: FAILED,
    });
  });

  it('says so on a page and in the metric, whose polls do not repeat the failed scan', async () => {
    const { calls, polled, gauge, scans } = await boot(timedOut);
    for (let i = 0; i < 3; i += 1) expect((await polled()).incomplete).toBe(FAILED);
    expect(await gauge('search_incomplete')).toBe(1);
    expect(scans).toHaveBeenCalledTimes(1);
    expect((await calls.inspector.page('', 10)).incomplete).toBe(FAILED);
  });

  it('says that a slow search is still running, and is complete once that has ended', async () => {
    await crash();
    const slow = deferred();
    const { clock, polled, gauge, scans, turns } = await boot(() => slow.promise);
    const first = polled();
    await eventually(() => expect(scans).toHaveBeenCalled());
    await clock.advance(500);
    expect((await first).incomplete).toContain('still running');
    expect(await gauge('search_incomplete')).toBe(1);

    turns?.mockRestore();
    slow.resolve();
    await eventually(async () =>
      expect(await polled()).toMatchObject({ calls: [{ key: 'payment:1' }], incomplete: undefined }),
    );
    expect([await gauge('search_incomplete'), await gauge('unfinished_calls')]).toEqual([0, 1]);
  });

  it('says in the metric when an index was last completed', async () => {
    const { calls, gauge, store, turns } = await boot(() => Promise.resolve());
    turns?.mockRestore();
    const { scannedAt } = await calls.unfinished();
    expect(scannedAt instanceof Date).toBe(store.openIndex !== undefined);
    expect(await gauge('last_scan_timestamp')).toBe(Math.floor(Number(scannedAt) / 1_000));
  });

  it('keeps its count in an outage, and says that it may be incomplete', async () => {
    await crash();
    const { calls, state, gauge, turns } = await boot(() => Promise.resolve());
    turns?.mockRestore();
    await calls.unfinished();
    expect([await gauge('search_incomplete'), await gauge('unfinished_calls')]).toEqual([0, 1]);
    state.isCut = true;
    expect([await gauge('search_incomplete'), await gauge('unfinished_calls')]).toEqual([1, 1]);
    await expect(calls.unfinished()).rejects.toMatchObject({ code: 'STORE_UNAVAILABLE' });
  });

  it('has a new call in unfinished() however slow the last scan was, and on a page or says that it may not', async () => {
    const { calls, clock, polled, turns } = await boot(async () => clock.block(2_000));
    await calls.unfinished();
    turns?.mockRestore();
    await crash();
    await clock.advance(31_000);
    const page = await polled();
    expect([page.calls.length, page.incomplete]).toEqual(
      turns ? [1, undefined] : [0, expect.stringContaining('stopped in the last 31 s may be missing')],
    );
    expect(await calls.unfinished()).toMatchObject([{ key: 'payment:1' }]);
  });
});
