// Which calls a drain admits, and when it ends. late-requests.matrix.spec.ts has the transports.

import { once } from 'node:events';
import { setImmediate as nextIteration, setTimeout as sleep } from 'node:timers/promises';

import { Controller, Module, Post } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import {
  DistributedLockModule,
  IdempotencyService,
  LockService,
  memoryStore,
  ScheduledJobs,
  type DistributedLockOptions,
} from 'nestjs-distributed-lock';
import { ManualClock } from 'nestjs-distributed-lock/testing';

import { until } from '../../../support/eventually.js';
import { leaveToMatrix } from '../../../support/suites.js';
import { gate, holdDrain, untilDraining } from './draining.js';

const GRACE_MS = 600_000;
const REJECTED = { code: 'SHUTTING_DOWN', outcome: 'not-started' };
const settled = (call: Promise<unknown>) => call.catch((error: unknown) => error);

async function boot(options: DistributedLockOptions = {}) {
  let onRequest: () => unknown;
  @Controller()
  class Rentals {
    @Post()
    async end() {
      await onRequest();
    }
  }
  const given = { store: 'memory:', shutdownGraceMs: GRACE_MS, ...options };
  @Module({ imports: [DistributedLockModule.forRoot(given)], controllers: [Rentals] })
  class App {}
  const app = await (await NestFactory.create(App, { logger: false, abortOnError: false })).init();
  const locks = app.get(LockService);
  return {
    app,
    locks,
    call: {
      locked: (id: number) => locks.withLock(`meter:${id}`, () => id),
      idempotent: (id: number) => app.get(IdempotencyService).runOnce(`meter:${id}`, {}, () => id),
    },
    async request(handler: () => unknown) {
      onRequest = handler;
      await app.listen(0, '127.0.0.1');
      return fetch(await app.getUrl(), { method: 'POST', headers: { connection: 'close' } });
    },
    /** Begins a drain that lasts until the returned function is called. */
    async drain() {
      const endWork = await holdDrain(app);
      const closed = app.close();
      await untilDraining(app);
      return () => (endWork(), closed);
    },
  };
}

describe('a shutdown, by default,', () => {
  it.each(['locked', 'idempotent'] as const)('runs the %s listener of an answered request', async (kind) => {
    const { call, request, drain } = await boot();
    const event = gate();
    let listener: unknown;
    await request(() => void (listener = settled(event.opened.then(() => call[kind](1)))));
    const end = await drain();
    event.open();
    const result = await listener;
    await end();
    expect(result).toBe(1);
  });

  it('lets a call go on waiting for its lock, but stops a standby', async () => {
    const { locks, drain } = await boot();
    const holder = await locks.acquire('meter');
    const [waiter, standby] = [GRACE_MS, Infinity].map((waitMs) =>
      settled(locks.withLock('meter', { waitMs }, () => 'ran')),
    );
    const end = await drain();
    await holder.release();
    await end();
    expect([await waiter, await standby]).toMatchObject(['ran', REJECTED]);
  });

  it.each(['in a call', 'between two calls'])('runs the rest of a plain job that is %s', async (where) => {
    const { app, call, drain } = await boot();
    const closed = where === 'in a call' ? (await drain())() : app.close();
    const results = [];
    for (const id of [1, 2, 3, 4]) results.push(await settled(sleep(40, id).then(call.locked)));
    await closed;
    expect(results).toEqual([1, 2, 3, 4]);
  });

  it('runs a listener that makes its call just after the server has closed', async () => {
    const { app, call, request } = await boot();
    let closed: unknown, listener: unknown;
    await request(async () => {
      closed = app.close();
      await until('the server is closing', () => !app.getHttpServer().listening);
      listener = settled(sleep(50, 1).then(call.locked));
    });
    await closed;
    expect(await listener).toBe(1);
  });

  it('runs a last call that shutdownSignal triggers', async () => {
    const { app, locks, call } = await boot();
    const flush = settled(once(locks.shutdownSignal, 'abort').then(() => call.locked(1)));
    await app.close();
    expect(await flush).toBe(1);
  });

  it('holds new work back in the second half of the grace period, and runs it after the drain', async () => {
    const clock = new ManualClock();
    const { call, drain } = await boot({ clock });
    const end = await drain();
    await clock.advance(GRACE_MS / 2);
    const result = settled(call.locked(1));
    const during = await Promise.race([result, nextIteration('held back')]);
    await end();
    expect([during, await result]).toEqual(['held back', 1]);
  });

  it('ends under fake timers', async () => {
    const { app, locks } = await boot();
    jest.useFakeTimers();
    await app.close().finally(() => jest.useRealTimers());
    expect(locks.runtime.lifecycle.graceOver.aborted).toBe(true);
  });
});

describe('the limits of a shutdown', () => {
  leaveToMatrix();

  it.each([
    ['the system clock', {}],
    ['a manual clock that nobody advances', { clock: new ManualClock() }],
  ])('rejects an endless loop between two calls, on %s', async (_, options) => {
    const { app, locks } = await boot({ shutdownGraceMs: 2_000, ...options });
    const loop = async () => {
      for (;;) await locks.withLock('poll', () => sleep(10));
    };
    const [error] = await Promise.all([settled(loop()), app.close()]);
    expect(error).toMatchObject(REJECTED);
  });

  it.each([
    ['loses the call that follows a long pause', false, REJECTED],
    ['keeps that call if all the work is under a lock', true, { result: 1 }],
  ])('%s', async (_, isLocked, expected) => {
    const { app, locks, call } = await boot();
    const pause = gate();
    const work = async () => ({ result: await pause.opened.then(() => call.locked(1)) });
    const job = settled(isLocked ? locks.withLock('job', work) : work());
    const closed = app.close();
    await (isLocked ? sleep(500) : closed);
    pause.open();
    await closed;
    expect(await job).toMatchObject(expected);
  });

  it('ends as soon as a loop stops at shutdownSignal', async () => {
    const { app, locks } = await boot();
    const loop = async () => {
      while (!locks.shutdownSignal.aborted) await locks.withLock('poll', () => sleep(10));
      return 'stopped';
    };
    const [result] = await Promise.all([loop(), app.close()]);
    expect(result).toBe('stopped');
  });

  it.each([0, 200])('takes the lock from work that outlasts a grace period of %i ms', async (graceMs) => {
    const { app, locks } = await boot({ shutdownGraceMs: graceMs, clock: new ManualClock() });
    const lease = await locks.acquire('export');
    await app.close();
    expect(lease.signal.reason).toMatchObject({ code: 'LEASE_LOST' });
  });

  it('ends when a test advances its clock by the grace period', async () => {
    const clock = new ManualClock();
    const { app, locks } = await boot({ clock });
    const lease = await locks.acquire('export');
    const closed = app.close();
    await untilDraining(app);
    await clock.advance(GRACE_MS);
    await closed;
    expect(lease.signal.reason).toMatchObject({ code: 'LEASE_LOST' });
  });

  it('lets running work await a call outside its async context, also in the second half', async () => {
    const clock = new ManualClock();
    const { app, locks, call } = await boot({ clock });
    const queue = gate();
    const queued = queue.opened.then(() => call.locked(1));
    const running = settled(locks.withLock('export', () => queued));
    const closed = app.close();
    await untilDraining(app);
    await clock.advance(GRACE_MS / 2);
    queue.open();
    await closed;
    expect(await running).toBe(1);
  });

  it('does not wait for a tick that another replica runs, even if a request has added the job', async () => {
    const store = memoryStore();
    const [other, replica] = [await boot({ store }), await boot({ store })];
    const run = gate();
    const work = jest.fn(() => run.opened);
    const tick = ({ app }: typeof replica) =>
      app.get(ScheduledJobs).oncePerTick('report', work, { everyMs: 86_400_000 })();
    const running = tick(other);
    await until('the other replica runs the tick', () => work.mock.calls.length > 0);
    await replica.request(() => void tick(replica));
    await until('this replica waits for the tick', () => replica.locks.busy);
    await replica.app.close();
    run.open();
    await running;
    await other.app.close();
    expect(work).toHaveBeenCalledTimes(1);
  });
});

describe('a shutdown with finishOnShutdown: false', () => {
  it.each(['locked', 'idempotent'] as const)('rejects the %s call of a late request', async (kind) => {
    const { call, request, drain } = await boot({ finishOnShutdown: false });
    const end = await drain();
    let rejected!: Promise<unknown>;
    const body = await (await request(() => (rejected = call[kind](1)))).text();
    await end();
    await expect(rejected).rejects.toMatchObject(REJECTED);
    expect(JSON.parse(body)).toMatchObject(REJECTED);
  });
});
