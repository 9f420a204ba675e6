import { setTimeout as pause } from 'node:timers/promises';

const EXPECT_EVERY_MS = 50;
const POLL_INTERVAL_MS = 10;

/** What the expectation comes to, once it no longer throws. @throws what it threw last, after `limitMs` */
export async function eventually<T>(expectation: () => T | Promise<T>, limitMs = 30_000): Promise<T> {
  const giveUpAtMs = performance.now() + limitMs;
  for (;;) {
    try {
      return await expectation();
    } catch (error) {
      if (performance.now() > giveUpAtMs) throw error;
      await pause(EXPECT_EVERY_MS);
    }
  }
}

/**
 * Polls until the check returns true. A check that throws counts as false.
 *
 * @throws that it was in vain, after `limitMs`, with what it waited for and why the last check failed, if it did
 */
export async function until(
  what: string,
  holds: () => boolean | Promise<boolean>,
  limitMs = 60_000,
): Promise<void> {
  const giveUpAtMs = performance.now() + limitMs;
  for (;;) {
    let cause: unknown;
    try {
      if (await holds()) return;
    } catch (error) {
      cause = error;
    }
    if (performance.now() > giveUpAtMs) throw new Error(`not within ${limitMs} ms: ${what}`, { cause });
    await pause(POLL_INTERVAL_MS);
  }
}
