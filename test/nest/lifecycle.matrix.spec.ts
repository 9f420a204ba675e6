import type { Server } from 'node:http';
import { setTimeout as sleep } from 'node:timers/promises';

import {
  Controller,
  Get,
  Injectable,
  Logger,
  Module,
  type DynamicModule,
  type INestApplication,
  type INestApplicationContext,
  type OnModuleDestroy,
} from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { Transport } from '@nestjs/microservices';
import { Test } from '@nestjs/testing';
import {
  DistributedLockModule,
  Locked,
  LockEvents,
  LockService,
  memoryStore,
  type LockStore,
  type DistributedLockOptions,
} from 'nestjs-distributed-lock';
import { ManualClock } from 'nestjs-distributed-lock/testing';
import request from 'supertest';

import { handleWatcher } from '../../libs/distributed-lock/test/open-handles.js';
import { eventually } from '../support/eventually.js';

@Controller()
@Injectable()
class Work implements OnModuleDestroy {
  readonly done: string[] = [];
  counted = 0;
  begun = (): void => undefined;
  mayEnd = Promise.resolve();

  @Get()
  @Locked('work')
  async run(): Promise<string> {
    this.begun();
    await this.mayEnd;
    this.done.push('work');
    return 'done';
  }

  @Locked('counter', { waitMs: 60_000 })
  async countUp(): Promise<number> {
    const read = this.counted;
    await new Promise((resolve) => setImmediate(resolve));
    return (this.counted = read + 1);
  }

  @Locked('endless', { waitMs: 0 })
  async endless(): Promise<void> {
    await this.mayEnd;
  }

  /** The application is stopping, and may still use its locks. */
  @Locked('farewell')
  async onModuleDestroy(): Promise<void> {
    return Promise.resolve(void this.done.push('farewell'));
  }
}

interface Booted {
  readonly app: INestApplication;
  readonly store: LockStore;
  readonly closed: jest.Mock;
}

async function boot(more: DistributedLockOptions = {}, asynchronous = false): Promise<Booted> {
  const store = memoryStore();
  const closed = jest.fn(() => Promise.resolve());
  const options = { store: Object.assign(store, { close: closed }), shutdownGraceMs: 60_000, ...more };
  const locks = asynchronous
    ? DistributedLockModule.forRootAsync({ useFactory: () => options })
    : DistributedLockModule.forRoot(options);
  const module = await Test.createTestingModule({ imports: [locks], controllers: [Work] }).compile();
  const app = await module.createNestApplication({ logger: false }).init();
  return { app, store, closed };
}

const watchHandles = handleWatcher();

/** True once the application takes no new locks. */
async function rejectsCalls(app: INestApplication): Promise<boolean> {
  const lease = await app
    .get(LockService)
    .tryAcquire('probe')
    .catch(() => undefined);
  await lease?.release();
  return lease === undefined;
}

describe('an application that closes', () => {
  it('with finishOnShutdown: false lets running work finish, acquires no new locks, and closes its stores', async () => {
    const { app, closed } = await boot({ finishOnShutdown: false });
    const work = app.get(Work);
    let letItEnd!: () => void;
    work.mayEnd = new Promise<void>((resolve) => (letItEnd = resolve));
    const begun = new Promise<void>((resolve) => (work.begun = resolve));
    const running = work.run();
    await begun;
    Object.assign(work, { onModuleDestroy: undefined }); // It would wait for the call, and so would the drain.
    const closing = app.close();
    while (!(await rejectsCalls(app))) await sleep(1);
    expect(closed).not.toHaveBeenCalled();
    letItEnd();
    await expect(work.run()).rejects.toMatchObject({ code: 'SHUTTING_DOWN', outcome: 'not-started' });
    await expect(running).resolves.toBe('done');
    await closing;
    expect(work.done).toEqual(['work']);
    expect(app.get(LockService).busy).toBe(false);
    expect(closed).toHaveBeenCalledTimes(1);
  });

  it('releases what is still held after the grace period, and notifies its holder', async () => {
    const { app, store } = await boot({ shutdownGraceMs: 20 });
    const work = app.get(Work);
    let letItEnd!: () => void;
    work.mayEnd = new Promise<void>((resolve) => (letItEnd = resolve));
    const endless = work.endless();
    const rejected = expect(endless).rejects.toMatchObject({ code: 'LEASE_LOST', reason: 'session-ended' });
    while (!app.get(LockService).busy) await sleep(1);
    await app.close();
    const claim = { key: 'endless', ownerId: 'next', ttlMs: 100 };
    await expect(store.tryAcquire(claim, 100)).resolves.toMatchObject({ kind: 'granted' });
    letItEnd();
    await rejected;
  });

  it.each([false, true])(
    'closes twice without harm (asynchronous registration: %s)',
    async (asynchronous) => {
      const { app, closed } = await boot({}, asynchronous);
      app.enableShutdownHooks();
      await Promise.all([app.close(), app.close()]);
      await app.close();
      expect(closed).toHaveBeenCalledTimes(1);
    },
  );

  it('closes as a hybrid application, with HTTP and a microservice', async () => {
    const { app, closed } = await boot();
    app.enableShutdownHooks();
    app.connectMicroservice(
      { transport: Transport.TCP, options: { host: '127.0.0.1', port: 0 } },
      { inheritAppConfig: true },
    );
    await app.startAllMicroservices();
    await app.listen(0, '127.0.0.1');
    await request(app.getHttpServer() as Server)
      .get('/')
      .expect(200, 'done');
    await app.close();
    await app.close();
    expect(closed).toHaveBeenCalledTimes(1);
  });

  it('ends the stream of events', async () => {
    const { app } = await boot();
    const ended = jest.fn();
    app.get(LockEvents).subscribe({ complete: ended });
    await app.close();
    expect(ended).toHaveBeenCalledTimes(1);
  });

  it('leaves no timer and no handle behind', async () => {
    const openHandles = watchHandles();
    const { app } = await boot({ shutdownGraceMs: 20 });
    await Promise.all(
      Array.from({ length: 20 }, (_, i) => app.get(LockService).withLock(`key:${i}`, () => sleep(1))),
    );
    await app.get(LockService).acquire('never released');
    await app.close();
    expect(openHandles()).toEqual([]);
  });

  it('runs 1 000 calls of one locked method on one key in turn, and leaves no timer and no listener', async () => {
    const openHandles = watchHandles();
    const added = jest.spyOn(AbortSignal.prototype, 'addEventListener');
    const removed = jest.spyOn(AbortSignal.prototype, 'removeEventListener');
    const { app } = await boot();
    const work = app.get(Work);
    const results = await Promise.all(Array.from({ length: 1_000 }, () => work.countUp()));
    expect(results).toEqual(Array.from({ length: 1_000 }, (_, i) => i + 1));
    expect(app.get(LockService).busy).toBe(false);
    expect(openHandles()).toEqual([]);
    expect(added).toHaveBeenCalled();
    const left = new Set(added.mock.calls.map(([, listener]) => listener));
    for (const [, listener] of removed.mock.calls) left.delete(listener);
    expect(left.size).toBe(0);
    await app.close();
    jest.restoreAllMocks();
  });

  it('is kept alive by a lock that it holds, and by nothing of ours once the lock is released', async () => {
    const { app } = await boot();
    const openHandles = watchHandles();
    const lease = await app.get(LockService).acquire('held');
    expect(openHandles()).toContain('Timeout');
    await lease.release();
    await eventually(() => expect(openHandles()).toEqual([])); // callers are counted for a turn of the event loop
    await app.close();
  });
});

describe('process 1, which nothing closes at a deploy', () => {
  const LATER_MS = 10_000;
  const { pid } = process;
  const setPid = (value: number) => void Object.defineProperty(process, 'pid', { value });
  beforeEach(() => setPid(1));
  afterEach(() => setPid(pid));

  /** The warnings of an application that acquires one lock at once, and two more later. */
  async function warningsOf(
    boot: (imports: DynamicModule[]) => Promise<INestApplicationContext>,
  ): Promise<unknown[]> {
    const warned = jest.spyOn(Logger.prototype, 'warn').mockImplementation(() => undefined);
    const clock = new ManualClock();
    const app = await boot([DistributedLockModule.forRoot({ store: memoryStore(), clock })]);
    warned.mockClear(); // The boot has warned of the memory store.
    const lock = (): Promise<void> => app.get(LockService).withLock('invoice:1', () => Promise.resolve());
    await lock();
    expect(warned).not.toHaveBeenCalled();
    await clock.advance(LATER_MS);
    await lock();
    await lock();
    await app.close();
    const warnings = warned.mock.calls.map(([warning]) => warning as unknown);
    warned.mockRestore();
    return warnings;
  }

  async function create(imports: DynamicModule[]): Promise<INestApplicationContext> {
    @Module({ imports })
    class App {}
    return NestFactory.createApplicationContext(App, { logger: false });
  }

  it('warns once of the missing enableShutdownHooks(), when it acquires a lock', async () => {
    expect(process.listenerCount('SIGTERM')).toBe(0);
    expect(await warningsOf(create)).toEqual([
      expect.stringMatching(/^\[SHUTDOWN_HOOKS_OFF\].*Call app\.enableShutdownHooks\(\)/),
    ]);
  });

  it('does not warn as another process, and leaves no listener there', async () => {
    setPid(pid);
    expect(await warningsOf(create)).toEqual([]);
    expect(process.listenerCount('SIGTERM')).toBe(0);
  });

  it('does not warn with shutdown hooks, with a signal listener of its own, or in tests', async () => {
    expect(await warningsOf(async (imports) => (await create(imports)).enableShutdownHooks())).toEqual([]);
    const byHand = (): void => undefined;
    process.on('SIGTERM', byHand);
    expect(await warningsOf(create)).toEqual([]);
    process.off('SIGTERM', byHand);
    expect(
      await warningsOf((imports) =>
        Test.createTestingModule({ imports })
          .compile()
          .then((module) => module.init()),
      ),
    ).toEqual([]);
  });
});
