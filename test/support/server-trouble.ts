import { rmSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as pause } from 'node:timers/promises';

import type { Lease, LockService, LockStore } from 'nestjs-distributed-lock';

import { eventually } from './eventually.js';
import { expectTakenAfterOutage } from './expect-taken.js';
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

/** Pauses the leader of a cluster. Expects that a lease outlives the election, and that tokens keep rising. */
export async function expectElectionSurvived(
  findLeader: () => Promise<TestServer>,
  [one, other]: readonly [LockService, LockService],
  ttlMs: number,
): Promise<void> {
  const tokens = [await tokenOf(one, 'invoice:1')];
  const held = await one.acquire('held', { ttlMs, waitMs: 60_000 });

  const leader = await findLeader();
  leader.pause();
  tokens.push(await tokenOf(other, 'invoice:1'), await tokenOf(one, 'invoice:1'));
  await expectTakenAfterOutage(other, 'held');
  await eventually(() => held.extend(ttlMs)); // on the remaining members
  held.assertHeld();
  leader.resume();
  tokens.push(await tokenOf(other, 'invoice:1'));
  expect(tokens).toEqual([...new Set(tokens)].sort((a, b) => a - b));
  expect(await held.release()).toBe('released');
}

async function tokenOf(service: LockService, key: string): Promise<number> {
  const lease = await service.acquire(key, { waitMs: 60_000 });
  await lease.release();
  return lease.token;
}

/** Kills and restarts the server within `ttlMs`. Expects that a lease outlives the restart. */
export async function expectRestartSurvived(
  server: TestServer,
  newService: () => LockService,
  ttlMs: number,
): Promise<void> {
  const held = await newService().acquire('k', { ttlMs });
  await server.kill();
  await pause(500);
  await server.start();
  await eventually(() => held.extend(ttlMs));
  held.assertHeld();
  await expectTakenAfterOutage(newService(), 'k');
  expect(await held.release()).toBe('released');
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
