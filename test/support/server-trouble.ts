import { rmSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as pause } from 'node:timers/promises';

import type { Lease, LockService, LockStore } from 'nestjs-distributed-lock';

import { eventually } from './eventually.js';
import type { TestServer } from './servers/index.js';

/** Freezes the server for two ttls. Expects that the holder is notified in time, and that the next owner is served then. */
export async function expectFreezeSurvived(
  server: TestServer,
  [one, other]: readonly [LockService, LockService],
  { ttlMs, waitMs }: { readonly ttlMs: number; readonly waitMs: number },
): Promise<void> {
  const held = await one.acquire('k', { ttlMs, waitMs });
  server.pause();
  const { remainingMs, signal } = held;
  await pause(remainingMs + 250); // timers fire in order, however busy the machine is
  expect(signal.aborted).toBe(true);
  expect(() => held.assertHeld()).toThrow(expect.objectContaining({ code: 'LEASE_LOST', reason: 'expired' }));
  await pause(ttlMs);
  server.resume();
  const next = await other.acquire('k', { waitMs });
  expect(next.token).toBeGreaterThan(held.token);
  await next.release();
  await (await one.acquire('k', { waitMs })).release();
}

/**
 * Restarts the server while the service of `listening` waits for the key, which another owner holds until `release`. Expects that
 * the service is notified of the release and acquires the key. `waiting` must run on `clockWithoutPolling`.
 */
export async function expectWokenAfterRestart(
  server: TestServer,
  key: string,
  {
    listening,
    waiting,
    release,
  }: {
    readonly listening: LockStore;
    readonly waiting: LockService;
    readonly release: () => Promise<unknown>;
  },
): Promise<Lease> {
  const watch = listening.watch?.(key, () => undefined); // which its service shares
  const expectSubscribed = (yes: boolean): Promise<void> => eventually(() => expect(watch?.hears).toBe(yes));
  const next = waiting.acquire(key, { waitMs: 80_000 });
  next.catch(() => undefined); // awaited below
  await expectSubscribed(true);
  await server.kill();
  await expectSubscribed(false);
  await server.start();
  await expectSubscribed(true);
  await release();
  const lease = await next;
  watch?.stop();
  await lease.release();
  return lease;
}

/** The server is killed, and starts without what it knew. */
export async function loseData(server: TestServer): Promise<void> {
  await server.kill();
  rmSync(join(server.folder, 'data'), { recursive: true });
  await server.start();
}
