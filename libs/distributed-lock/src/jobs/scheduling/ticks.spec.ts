import { ManualClock } from '../../../test/lock-bench.js';
import { memoryStore } from '../../stores/memory/index.js';
import { LockService } from '../../locks/index.js';
import { StoreUnavailableError } from '../../core/index.js';
import { TickMarkers } from './tick-markers.js';
import { findUnfinishedTicks, runOncePerTick, TickQueue, type Tick } from './ticks.js';

const DAY_MS = 86_400_000;

/** Two processes with one store. */
function twoProcesses(defaults = {}) {
  const clock = new ManualClock();
  const store = memoryStore({ clock });
  const process = (): LockService => new LockService({ stores: { default: store }, clock, defaults });
  return { clock, store, process, here: process(), there: process() };
}

const tickAt = (seconds: number): Tick => ({
  name: 'report',
  plannedAt: new Date(seconds * 1_000),
  rememberMs: DAY_MS,
});

function missedOn(locks: LockService): string[] {
  const reasons: string[] = [];
  locks.events.subscribe((event) => event.type === 'tick-missed' && reasons.push(event.reason));
  return reasons;
}

describe('the search for unfinished ticks', () => {
  it.each([
    ['passes any number of ticks for which no replica was up', false, [40, 39]],
    ['ends after ten ticks that are done', true, []],
  ])('%s', async (_, haveRun, found) => {
    const { clock, here, there } = twoProcesses();
    const before = (seconds: number): Tick => ({
      ...tickAt(clock.wallMs() / 1_000 - seconds),
      origin: 'timer',
    });
    const past = Array.from({ length: 40 }, (_, i) => before(i + 1));
    for (const tick of past.slice(-2)) await new TickMarkers(here, tick).markDue();
    for (const tick of haveRun ? past.slice(0, 10) : [])
      await runOncePerTick(here, tick, async () => undefined);

    expect(await findUnfinishedTicks(there, past)).toEqual(found.map(before));
  });

  it("ends although a test's clock is years behind the schedule", async () => {
    const { clock, here } = twoProcesses();
    const past = Array.from({ length: 40 }, (_, i) => tickAt(clock.wallMs() / 1_000 + 1e8 - i));
    const isDue = jest.spyOn(TickMarkers.prototype, 'isDue');

    await findUnfinishedTicks(here, past);

    expect(isDue).toHaveBeenCalledTimes(10);
    isDue.mockRestore();
  });
});

describe('one run of a schedule', () => {
  it('is done by one process, while the other stands by', async () => {
    const { clock, here, there } = twoProcesses({ maxHoldMs: 60_000 });
    const ran: string[] = [];
    let finish = (): void => undefined;
    const first = runOncePerTick(here, tickAt(1), async () => {
      ran.push('here');
      await new Promise<void>((resolve) => (finish = resolve));
    });
    await clock.advance(0);
    let isOver = false;
    const second = runOncePerTick(there, tickAt(1), async () => ran.push('there')).then(
      () => (isOver = true),
    );
    await clock.advance(5 * 60_000); // far longer than ttlMs, waitMs and maxHoldMs
    expect([ran, isOver]).toEqual([['here'], false]);
    finish();
    await clock.advance(2_000);
    await Promise.all([first, second]);
    await runOncePerTick(there, tickAt(2), async () => ran.push('next'));
    await runOncePerTick(here, tickAt(1), async () => ran.push('again'));
    expect(ran).toEqual(['here', 'next']);
  });

  it('is not repeated elsewhere when it has failed, but when it could not start', async () => {
    const { here, there } = twoProcesses();
    const ran: string[] = [];
    const fails = runOncePerTick(here, tickAt(1), () => Promise.reject(new Error('no paper')));
    await expect(fails).rejects.toThrow('no paper');
    await runOncePerTick(there, tickAt(1), async () => ran.push('after a failure'));
    const held = await there.acquire('busy');
    const waits = runOncePerTick(here, tickAt(2), () =>
      here.withLock('busy', { waitMs: 0 }, () => undefined),
    );
    const missed = missedOn(here);
    await waits;
    expect(missed).toEqual(['not-started']);
    await held.release();
    await runOncePerTick(there, tickAt(2), async () => ran.push('after a busy lock'));
    expect(ran).toEqual(['after a busy lock']);
  });

  it('ends quietly when its process stops, and the other one does it', async () => {
    const { clock, here, there } = twoProcesses();
    const ran: string[] = [];
    const held = await there.acquire('busy');
    const stopped = runOncePerTick(here, tickAt(1), () =>
      here.withLock('busy', { waitMs: Infinity, signal: here.runtime.lifecycle.closing }, () =>
        ran.push('here'),
      ),
    );
    await clock.advance(100);
    const closed = here.close();
    await clock.advance(100); // it does not use up the grace time
    await Promise.all([stopped, closed]);
    await held.release();
    await runOncePerTick(there, tickAt(1), async () => ran.push('there'));
    expect(ran).toEqual(['there']);
  });

  it('is marked as done even if the store is unavailable when it ends', async () => {
    const { clock, store, here, there } = twoProcesses();
    const ran: string[] = [];
    const { tryAcquire } = store;
    const run = runOncePerTick(here, tickAt(1), async () => {
      ran.push('here');
      store.tryAcquire = () => Promise.reject(new Error('connection refused'));
      return Promise.resolve();
    });
    await clock.advance(5_000);
    store.tryAcquire = tryAcquire;
    await clock.advance(1_000);
    await run;
    await runOncePerTick(there, tickAt(1), async () => ran.push('there'));
    expect(ran).toEqual(['here']);
  });
});

describe('a run is reported as missed', () => {
  it('when it could not start for half the life of its markers, also by a later replica', async () => {
    const { clock, here, there } = twoProcesses();
    const missed = [missedOn(here), missedOn(there)];
    const tick: Tick = { ...tickAt(clock.wallMs() / 1_000), rememberMs: 100_000, origin: 'timer' };
    const error = new StoreUnavailableError('unavailable', { store: 'default' });
    const run = runOncePerTick(here, tick, () => Promise.reject(error));
    await clock.advance(49_000);
    expect([await findUnfinishedTicks(there, [tick]), missed]).toEqual([[tick], [[], []]]);
    await clock.advance(11_000);
    await run;
    expect([await findUnfinishedTicks(there, [tick]), missed]).toEqual([[], [['not-started'], ['expired']]]);
  });

  it('when five replicas in a row have stopped while they recovered it', async () => {
    const { clock, store, process } = twoProcesses();
    store.close = () => Promise.resolve();
    const work = jest.fn(() => new Promise(() => undefined));
    const missed = [];
    await new TickMarkers(process(), tickAt(1)).markDue();
    for (const locks of Array.from({ length: 6 }, process)) {
      missed.push(missedOn(locks));
      void runOncePerTick(locks, { ...tickAt(1), origin: 'recovery' }, work);
      await clock.advance(100);
      await Promise.all([locks.close(0), clock.advance(2_000)]);
    }
    expect([work.mock.calls.length, missed.flat()]).toEqual([5, ['recovery-limit']]);
  });

  it('when 100 earlier runs are queued', async () => {
    const { clock, here } = twoProcesses();
    const [missed, queue, ran] = [missedOn(here), new TickQueue(), [] as number[]];
    const seconds = Array.from({ length: 101 }, (_, i) => i);
    const runs = seconds.map((i) => queue.run(here, tickAt(i), async () => ran.push(i)));
    await Promise.all([...runs, clock.advance(1_000)]);
    expect([ran, missed]).toEqual([seconds.slice(0, 100), ['backlog']]);
  });
});
