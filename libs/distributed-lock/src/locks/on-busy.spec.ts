import { gate, lockBench, outcomeOf } from '../../test/lock-bench.js';
import { connectionRefused } from '../../test/scripted-store.js';
import { isThrownByOnBusy } from './on-busy.js';

describe('withLock() with onBusy', () => {
  afterEach(() => jest.restoreAllMocks());

  it.each([['report'], [['mail', 'report']]])(
    'runs one of three calls for %j, and skips the others',
    async (key) => {
      const { locks, clock, events } = lockBench();
      const end = gate<string>();
      const calls = [1, 2, 3].map(() => locks.withLock(key, { onBusy: 'skip' }, () => end.passed));
      await clock.advance(0);
      end.open('ran');

      expect(await Promise.all(calls)).toEqual(['ran', undefined, undefined]);
      expect(events.filter(({ type }) => type === 'skipped')).toHaveLength(2);
    },
  );

  it('waits for a waitMs that the call sets', async () => {
    const { locks, clock, store } = lockBench();
    await store.giveToAnother('report', 100);
    const call = locks.withLock('report', { onBusy: 'skip', waitMs: 1_000 }, () => 'ran');
    await clock.advance(1_000);
    expect(await call).toBe('ran');
  });

  it('resolves with the result of a function', async () => {
    const { locks, store } = lockBench();
    await store.giveToAnother('report');
    const result = await locks.withLock(
      'report',
      { waitMs: 0, onBusy: ({ key }) => `${key} is busy` },
      () => 'ran',
    );
    expect(result).toBe('report is busy');
  });

  it('rejects with the error of an async function, which then stands for the busy lock', async () => {
    const { locks, store } = lockBench();
    await store.giveToAnother('report');
    const conflict = new Error('try again later');
    const call = locks.withLock('report', { waitMs: 0, onBusy: () => Promise.reject(conflict) }, () => 'ran');
    await expect(call).rejects.toBe(conflict);
    expect(isThrownByOnBusy(conflict)).toBe(true);
  });

  it.each(['busy', null])('rejects with %j if the function throws that', async (thrown: unknown) => {
    const { locks, store } = lockBench();
    await store.giveToAnother('report');
    const onBusy = (): never => {
      throw thrown;
    };
    await expect(locks.withLock('report', { waitMs: 0, onBusy }, () => 'ran')).rejects.toBe(thrown);
  });

  it('skips although the caller has emptied its list of keys meanwhile', async () => {
    const { locks, store, events } = lockBench();
    await store.giveToAnother('report:1');
    const keys = ['report:1'];
    const call = locks.withLock(keys, { onBusy: 'skip' }, () => 'ran');
    keys.length = 0;
    expect(await call).toBeUndefined();
    expect(events.at(-1)).toMatchObject({ type: 'skipped', key: 'report:1', template: 'report:1' });
  });

  it('hides neither the timeout of an inner lock nor an outage', async () => {
    const { locks, store } = lockBench({ defaults: { outageWaitMs: 0 } });
    await store.giveToAnother('inner');
    const call = () =>
      locks.withLock('report', { onBusy: 'skip' }, () => locks.acquire('inner', { waitMs: 0 }));
    await expect(call()).rejects.toMatchObject({ code: 'LOCK_TIMEOUT', key: 'inner' });
    store.onAcquire = connectionRefused;
    await expect(call()).rejects.toMatchObject({ code: 'STORE_UNAVAILABLE' });
  });

  it('rejects a misspelt value, and names the fix for acquire()', async () => {
    const { locks } = lockBench();
    const options = { waitMs: 0, onBusy: 'skipp' };
    const rejection = (advice: string) => ({
      code: 'LOCK_CONFIG_INVALID',
      message: expect.stringContaining(advice),
    });

    expect(await outcomeOf(locks.withLock('report', options, () => 'ran'))).toMatchObject(
      rejection("Write 'throw', 'skip' or a function"),
    );
    expect(await outcomeOf(locks.acquire('report', options))).toMatchObject(
      rejection('tryAcquire() returns null'),
    );
  });
});
