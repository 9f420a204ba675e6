import { ManualClock } from './manual-clock.js';

it('fires the timers that are due by their time, and then in the order of their creation', async () => {
  const clock = new ManualClock();
  const fired: number[] = [];
  const delaysMs = [NaN, Infinity, -1, 0, 1, 2, 3, 4];
  const timers = Array.from({ length: 500 }, (_, id) => {
    const delayMs = delaysMs[Math.floor(Math.random() * delaysMs.length)]!;
    return {
      id,
      delayMs,
      isCancelled: Math.random() < 0.3,
      timer: clock.schedule(delayMs, () => fired.push(id)),
    };
  });
  for (const { timer, isCancelled } of [...timers, ...timers]) if (isCancelled) timer.cancel();

  await clock.advance(3);

  const kept = timers.filter(({ isCancelled }) => !isCancelled);
  const due = kept.filter(({ delayMs }) => delayMs <= 3).sort((a, b) => a.delayMs - b.delayMs);
  expect(fired).toEqual(due.map(({ id }) => id));
  expect(clock.armed).toBe(kept.length - due.length);
});
