import { lockBench, ManualClock, outcomeOf, type LockBench } from '../../../test/lock-bench.js';
import { after } from '../../../test/scripted-store.js';
import { memoryStore } from '../../stores/memory/index.js';
import { LockService, type LockServiceOptions } from '../../locks/index.js';

const KEY = 'account:1';

/** Runs `work` as the last attempt of a queue job. The result says how it has ended, and when. */
function inLastAttempt({ locks, clock }: Pick<LockBench, 'locks' | 'clock'>, work: () => Promise<unknown>) {
  const startedAtMs = clock.monotonicMs();
  return outcomeOf(locks.runtime.lifecycle.runFetched(work, true)).then((outcome) => ({
    outcome: outcome instanceof Error ? Reflect.get(outcome, 'code') : outcome,
    seconds: Math.round((clock.monotonicMs() - startedAtMs) / 1_000),
  }));
}

function deposit(bench: LockBench, options = {}, key: string | string[] = KEY) {
  return inLastAttempt(bench, () => bench.locks.withLock(key, options, () => 'booked'));
}

async function behindHolder(heldMs: number, options?: Partial<LockServiceOptions>) {
  const bench = lockBench(options);
  await bench.store.giveToAnother(KEY, heldMs);
  return bench;
}

describe('a call that nobody retries', () => {
  it.each([[KEY], [['account:0', KEY]]])('outlasts a crashed holder of %j', async (key) => {
    const bench = await behindHolder(15_000);
    const call = deposit(bench, {}, key);
    await bench.clock.advance(20_000);
    expect(await call).toEqual({ outcome: 'booked', seconds: 15 });
  });

  it('keeps its place in a backlog of several minutes', async () => {
    const bench = lockBench();
    const booked: number[] = [];
    const calls = [];
    for (let index = 0; index < 30; index += 1) {
      const work = () => after(bench.clock, 8_000, async () => void booked.push(index));
      calls.push(inLastAttempt(bench, () => bench.locks.withLock(KEY, work)));
      await bench.clock.advance(700);
    }
    await bench.clock.advance(240_000);
    await Promise.all(calls);
    expect(booked).toEqual(Array.from({ length: 30 }, (_, index) => index));
  });

  it('waits for a permit', async () => {
    const clock = new ManualClock();
    const bench = { clock, locks: new LockService({ stores: { default: memoryStore({ clock }) }, clock }) };
    const work = () => after(bench.clock, 20_000, async () => 'booked');
    const calls = [1, 2, 3].map(() =>
      inLastAttempt(bench, () => bench.locks.withLock(KEY, { permits: 2 }, work)),
    );
    await bench.clock.advance(45_000);
    expect((await Promise.all(calls)).map(({ outcome }) => outcome)).toEqual(['booked', 'booked', 'booked']);
  });

  describe('behind a hung holder', () => {
    async function afterFirstTimeout(heldMs: number) {
      const bench = await behindHolder(heldMs);
      const first = deposit(bench);
      await bench.clock.advance(20_000);
      const second = deposit(bench);
      await bench.clock.advance(41_000);
      expect(await Promise.all([first, second])).toEqual([
        { outcome: 'LOCK_TIMEOUT', seconds: 60 },
        { outcome: 'LOCK_TIMEOUT', seconds: 40 },
      ]);
      return bench;
    }

    it('blocks its worker for one minute, and then only for waitMs', async () => {
      const bench = await afterFirstTimeout(3_600_000);
      const next = deposit(bench);
      await bench.clock.advance(60_000);
      expect(await next).toEqual({ outcome: 'LOCK_TIMEOUT', seconds: 5 });
    });

    it.each([
      ['this process has had the key', (bench: LockBench) => bench.locks.withLock(KEY, () => undefined)],
      ['no call has failed for ten minutes', (bench: LockBench) => bench.clock.advance(600_000)],
    ])('waits long again once %s', async (_, recover) => {
      const bench = await afterFirstTimeout(62_000);
      await bench.clock.advance(2_000);
      await recover(bench);
      await bench.store.giveToAnother(KEY, 15_000);
      const next = deposit(bench);
      await bench.clock.advance(20_000);
      expect(await next).toEqual({ outcome: 'booked', seconds: 15 });
    });
  });

  it.each([
    ['its own waitMs', { waitMs: 5_000 }, {}, 'LOCK_TIMEOUT'],
    ['a waitMs in the defaults', {}, { waitMs: 5_000 }, 'LOCK_TIMEOUT'],
    ['an onBusy function', { onBusy: () => 'busy' }, {}, 'busy'],
  ])('gives up after 5 seconds with %s', async (_, options, defaults, outcome) => {
    const bench = await behindHolder(15_000, { defaults });
    const call = deposit(bench, options);
    await bench.clock.advance(20_000);
    expect(await call).toEqual({ outcome, seconds: 5 });
  });

  it('gives up after 5 seconds if it holds another lock', async () => {
    const bench = await behindHolder(15_000);
    const { locks } = bench;
    const call = inLastAttempt(bench, () =>
      locks.withLock('import', () => locks.withLock(KEY, () => 'booked')),
    );
    await bench.clock.advance(20_000);
    expect(await call).toEqual({ outcome: 'LOCK_TIMEOUT', seconds: 5 });
  });

  it('does not wait longer for a store that is unavailable', async () => {
    const bench = lockBench();
    bench.store.onAcquire = () => Promise.reject(new Error('connection refused'));
    const call = deposit(bench);
    await bench.clock.advance(90_000);
    expect(await call).toEqual({ outcome: 'STORE_UNAVAILABLE', seconds: 20 });
  });

  it('gives up after 5 seconds if the store rejects the command', async () => {
    const bench = lockBench();
    bench.store.onAcquire = () => Promise.reject(Object.assign(new Error('NOPERM'), { retryable: false }));
    const call = deposit(bench);
    await bench.clock.advance(90_000);
    expect(await call).toEqual({ outcome: 'STORE_UNAVAILABLE', seconds: 5 });
  });

  it('gives up halfway through the grace period, even if it began during the drain', async () => {
    const bench = await behindHolder(3_600_000);
    const leave = bench.locks.runtime.lifecycle.track();
    const drained = bench.locks.runtime.lifecycle.drain(40_000);
    await bench.clock.advance(1_000);
    const calls = [deposit(bench), deposit(bench)];
    leave();
    await bench.clock.advance(40_000);
    await drained;
    expect(await Promise.all(calls)).toEqual(Array(2).fill({ outcome: 'LOCK_TIMEOUT', seconds: 19 }));
  });
});

it('a job that has attempts left gives up after 5 seconds', async () => {
  const { locks, clock } = await behindHolder(15_000);
  const call = outcomeOf(locks.runtime.lifecycle.runFetched(() => locks.withLock(KEY, () => 'booked')));
  await clock.advance(20_000);
  expect(await call).toMatchObject({ code: 'LOCK_TIMEOUT' });
});
