import { AsyncLocalStorage, createHook } from 'node:async_hooks';

import { systemClock } from './clock.js';
import { deadlinesOf } from './deadlines.js';
import { onResponseTimeout, withinTime } from './wait.js';

const HOUR_MS = 3_600_000;

const schedule = (delayMs: number, run: () => void) => deadlinesOf(systemClock, true).schedule(delayMs, run);
const after = (delayMs: number) => new Promise<void>((resolve) => schedule(delayMs, resolve));
const timersThatKeepAlive = () =>
  process.getActiveResourcesInfo().filter((type) => type === 'Timeout').length;

describe('deadlines', () => {
  afterEach(() => jest.useRealTimers());

  it('set at most one Node timer for a thousand commands that respond in time', async () => {
    let timers = 0;
    const hook = createHook({ init: (_id, type) => void (timers += Number(type === 'Timeout')) }).enable();
    const { signal } = new AbortController();
    for (let i = 0; i < 1_000; i++) {
      await withinTime(systemClock, HOUR_MS, () => Promise.resolve());
      await withinTime(systemClock, HOUR_MS, () => Promise.resolve(), { signals: [signal] });
      onResponseTimeout(HOUR_MS, () => undefined)();
    }
    hook.disable();
    expect(timers).toBeLessThanOrEqual(1);
  });

  it('fire in the order of their times, never early, and not after they were cancelled', async () => {
    const fired: [delayMs: number, isEarly: boolean][] = [];
    const set = (delayMs: number, then?: () => void) => {
      const atMs = performance.now() + delayMs;
      return schedule(delayMs, () => {
        fired.push([delayMs, performance.now() < atMs]);
        then?.();
      });
    };
    const far = set(2 ** 32);
    set(1).cancel();
    set(2, () => cancelledByOther.cancel());
    const cancelledByOther = set(3);
    set(20);
    await after(40);
    far.cancel();

    expect(fired).toEqual([
      [2, false],
      [20, false],
    ]);
  });

  it('run in the async context in which they were set', async () => {
    const storage = new AsyncLocalStorage<string>();
    const recover = () => storage.getStore();
    const hang = () => withinTime(systemClock, 1, () => new Promise<string>(() => undefined), { recover });
    const calls = [storage.run('first', hang), storage.run('second', hang), hang()];
    await after(5);
    expect(await Promise.all(calls)).toEqual(['first', 'second', undefined]);
  });

  it('keep the process alive only while one that asks for it is set', () => {
    const before = timersThatKeepAlive();
    const background = deadlinesOf(systemClock).schedule(HOUR_MS, () => undefined);
    const counts = [timersThatKeepAlive()];
    const [one, other] = [schedule(HOUR_MS, () => undefined), schedule(HOUR_MS, () => undefined)];
    for (const timer of [one, one, other, background]) {
      timer.cancel();
      counts.push(timersThatKeepAlive());
    }
    expect(counts.map((count) => count - before)).toEqual([0, 1, 1, 0, 0]);
  });

  it('follow fake timers, and strand none that were set before', async () => {
    const real = after(5);
    jest.useFakeTimers();
    const run = jest.fn();
    schedule(HOUR_MS, run);
    await real;
    jest.advanceTimersByTime(HOUR_MS);
    expect(run).toHaveBeenCalledTimes(1);
  });

  it('leave the timers of another clock to that clock', () => {
    const clock = { ...systemClock, schedule: jest.fn() };
    expect(deadlinesOf(clock)).toBe(clock);
  });
});
