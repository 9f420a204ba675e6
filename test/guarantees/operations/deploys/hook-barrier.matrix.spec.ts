// What goes on while the application's shutdown hooks wait for running calls. The grace period is longer than a test may
// take, so a hook that waits for all of it fails its test.
import { once } from 'node:events';
import { setTimeout as sleep } from 'node:timers/promises';
import { runInThisContext } from 'node:vm';

import * as Bull from '@nestjs/bull';
import { BullModule, getQueueToken, Processor, WorkerHost } from '@nestjs/bullmq';
import {
  Controller,
  Inject,
  Param,
  Post,
  Sse,
  type INestApplication,
  type ModuleMetadata,
} from '@nestjs/common';
import { CqrsModule, EventBus, EventsHandler } from '@nestjs/cqrs';
import { type ClientProxy, ClientProxyFactory, MessagePattern, Transport } from '@nestjs/microservices';
import { Test } from '@nestjs/testing';
import { Queue, Worker, type Job } from 'bullmq';
import BullQueue from 'bull';
import {
  DistributedLockModule,
  Locked,
  LockService,
  memoryStore,
  ScheduledJobs,
} from 'nestjs-distributed-lock';
import { ManualClock } from 'nestjs-distributed-lock/testing';
import { concatMap, Subject, tap } from 'rxjs';

import { until } from '../../../support/eventually.js';
import { Opened } from '../../../support/opened.js';
import { freePort } from '../../../support/servers/free-port.js';
import { describeWithServers, startRedis, type TestServer } from '../../../support/servers/index.js';
import { testedVersions } from '../../../../scripts/tested-versions.mjs';
import { gate, holdDrain } from './draining.js';

/** From 12.0.2 on, `@nestjs/bullmq` closes its workers in `onModuleDestroy`. */
const NEST_CLOSES_WORKERS = testedVersions('@nestjs/bullmq').at(-1) !== '12.0.0';

/** For a test that advances its clock by half of the grace period. */
const HALF_OVER = { shutdownGraceMs: 400_000, defaults: { ttlMs: 3_600_000 } };

const opened = new Opened();
let app: INestApplication;
let locks: LockService;
/** The `shutdownSignal` of code that belongs to no job. */
let outsideJobs: AbortSignal;
let log: string[];
let closed: Promise<void> | undefined;

const close = () => (closed ??= app.close());
const note = (step: string) => () => void log.push(step);
const hooks = (useValue: object) => ({ provide: Symbol('hooks'), useValue });
const database = (hook = 'onModuleDestroy') => hooks({ [hook]: note('closed') });

@Controller()
class Deposits {
  @Post(':id')
  @Locked('account:<id>')
  async deposit(@Param('id') id: string) {
    locks.shutdownSignal.throwIfAborted();
    log.push(`booked ${id}`);
  }
}

/** Each stream makes a call before it begins, and one for each event. */
@Controller()
class Tickers {
  readonly events = new Subject<string>();

  @Sse('ticker')
  @MessagePattern('ticker')
  async ticker() {
    await locks.withLock('room', () => undefined);
    const book = (data: string) =>
      locks.withLock('room', () => sleep(50).then(() => (log.push(data), { data })));
    return this.events.pipe(tap({ subscribe: note('subscribed') }), concatMap(book));
  }
}

async function boot({ imports = [], providers }: ModuleMetadata, options = {}) {
  [log, closed] = [[], undefined];
  const module = await Test.createTestingModule({
    imports: [
      DistributedLockModule.forRoot({ store: memoryStore(), shutdownGraceMs: 3_600_000, ...options }),
      ...imports,
    ],
    controllers: [Deposits, Tickers],
    providers,
  }).compile();
  app = module.createNestApplication({ logger: false });
  await app.listen(0, '127.0.0.1');
  locks = app.get(LockService);
  outsideJobs = locks.shutdownSignal;
  opened.atEnd(close);
}

/** Begins the shutdown beside a running call. The returned function ends that call. */
async function closeBesideCall(): Promise<() => void> {
  const end = await holdDrain(app);
  void close();
  await once(locks.shutdownSignal, 'abort');
  return () => (log.push('call ended'), end());
}

/** Resolves when the server has the request. */
async function post(id: string): Promise<{ status: Promise<number> }> {
  const arrived = once(app.getHttpServer(), 'request');
  const response = fetch(`${await app.getUrl()}/${id}`, { method: 'POST', headers: { connection: 'close' } });
  await arrived;
  return { status: response.then(({ status }) => status) };
}

describe('a shutdown hook', () => {
  it('does not tell a job to stop that gets its lock while the hook waits', async () => {
    const clock = new ManualClock();
    await boot({ providers: [database()] }, { ...HALF_OVER, clock });
    const first = await locks.acquire('account');
    const work = async () => {
      await clock.advance(HALF_OVER.shutdownGraceMs / 2);
      return locks.shutdownSignal.aborted;
    };
    const job = locks.runtime.lifecycle.runFetched(() => locks.withLock('account', work));
    void close();
    await once(outsideJobs, 'abort');
    await first.release();
    expect(await job).toBe(false);
  });

  it('lets a scheduled job finish that throws at shutdownSignal', async () => {
    await boot({ providers: [database()] });
    const work = async () => {
      log.push('began');
      await once(outsideJobs, 'abort');
      locks.shutdownSignal.throwIfAborted();
      log.push('finished');
    };
    const tick = app.get(ScheduledJobs).oncePerTick('report', work, { everyMs: 3_600_000 })();
    await until('the tick has begun', () => log.length > 0);
    await Promise.all([close(), tick]);
    expect(log).toEqual(['began', 'finished', 'closed']);
  });

  it('tells a running call to stop only when it has waited for half of the grace period', async () => {
    const clock = new ManualClock();
    await boot({ providers: [database()] }, { ...HALF_OVER, clock });
    const begun = Promise.withResolvers<AbortSignal>();
    const loop = locks.withLock('export', () => {
      begun.resolve(locks.shutdownSignal);
      return once(locks.shutdownSignal, 'abort').then(note('saved'));
    });
    const signal = await begun.promise;
    void close();
    await once(outsideJobs, 'abort');
    await clock.advance(HALF_OVER.shutdownGraceMs / 2 - 1_000);
    expect(signal.aborted).toBe(false);
    await clock.advance(1_000);
    await Promise.all([loop, closed]);
    expect(log).toEqual(['saved', 'closed']);
  });

  it.each([
    ['onModuleDestroy', true],
    ['onModuleDestroy', false],
    ['beforeApplicationShutdown', true],
  ])('%s waits for a running call, with finishOnShutdown: %s', async (hook, finishOnShutdown) => {
    await boot({ providers: [database(hook)] }, { finishOnShutdown });
    (await closeBesideCall())();
    await closed;
    expect(log).toEqual(['call ended', 'closed']);
  });

  it('waits for a call that began during an earlier hook', async () => {
    const start = hooks({
      onModuleDestroy: () => void locks.withLock('late', () => sleep(50).then(note('call ended'))),
    });
    await boot({ providers: [start, database('beforeApplicationShutdown')] });
    await close();
    expect(log).toEqual(['call ended', 'closed']);
  });

  it('runs at once beside a standby, and beside a lease that it releases', async () => {
    const release = () => (log.push(`stopping: ${locks.shutdownSignal.aborted}`), lease.release());
    await boot({ providers: [hooks({ onModuleDestroy: release })] });
    const lease = await locks.acquire('role');
    const standby = locks.withLock('role', { waitMs: Infinity }, () => undefined).catch(() => undefined);
    await Promise.all([close(), standby]);
    expect(log).toEqual(['stopping: false']);
  });

  it('runs after the grace period, and the call that it ends keeps its lock', async () => {
    const stop = gate();
    await boot({ providers: [hooks({ onModuleDestroy: stop.open })] }, { shutdownGraceMs: 1_000 });
    const call = locks.withLock('poll', () => stop.opened.then(() => 'done'));
    await close();
    expect(await call).toBe('done');
  });

  it('is left as it was afterwards', async () => {
    const provider = database();
    const before = { ...provider.useValue };
    await boot({ providers: [provider] });
    await close();
    expect(provider.useValue).toEqual(before);
  });

  it('waits for the listener of a running call, which @nestjs/cqrs would otherwise drop', async () => {
    class Paid {}
    @EventsHandler(Paid)
    class Receipts {
      async handle() {
        await sleep(20);
        await locks.withLock('receipt', note('sent'));
      }
    }
    await boot({ imports: [CqrsModule.forRoot()], providers: [Receipts, database()] });
    const paid = locks.runtime.lifecycle.runFetched(() =>
      locks.withLock('order', async () => {
        await sleep(50);
        app.get(EventBus).publish(new Paid());
      }),
    );
    await Promise.all([paid, close()]);
    expect(log).toEqual(['sent', 'closed']);
  });
});

describe('a loop that the application stops in onModuleDestroy', () => {
  it('is stopped ahead of the other hooks, if it runs inside one call', async () => {
    class Archive {
      #isStopping = false;
      stops = 0;

      @Locked('archive')
      async run() {
        while (!this.#isStopping) await sleep(5);
        log.push('loop ended');
      }

      onModuleDestroy() {
        this.stop();
      }

      stop() {
        this.#isStopping = true;
        this.stops++;
      }
    }
    const first = { module: class {}, providers: [database()] };
    await boot({ imports: [{ module: class {}, providers: [Archive] }, first], providers: [database()] });
    const archive = app.get(Archive);
    await Promise.all([archive.run(), close()]);
    expect({ log, stops: archive.stops }).toEqual({ log: ['loop ended', 'closed', 'closed'], stops: 1 });
  });

  /** True if a hook with this body runs while a call is still running. */
  async function runsAhead(body: string): Promise<boolean> {
    const Poller = runInThisContext(`(class {
      runs = 0;
      pool = { stop() {}, sql() {}, Closer: class {}, [Symbol.dispose]() {} };
      onModuleDestroy() { this.runs++; const { pool } = this; ${body} }
      stop() {}
    })`);
    const poller = new Poller();
    await boot({ providers: [hooks(poller), database()] });
    poller.locks = locks;
    const end = await closeBesideCall();
    const hasRun = poller.runs > 0;
    end();
    await closed;
    return hasRun;
  }

  it.each(['this.isStopping = !0;', 'this.stop(); clearTimeout(this.timer);'])(
    'is stopped at once by: %s',
    async (body) => expect(await runsAhead(body)).toBe(true),
  );

  it.each([
    'pool.stop();',
    'this.pool = null;',
    'delete this.pool;',
    'using last = pool;',
    'new pool.Closer();',
    'pool.sql`SHUTDOWN`;',
  ])('keeps running if the hook may also take away what a call needs: %s', async (body) => {
    expect(await runsAhead(body)).toBe(false);
  });

  it('ends if it consists of calls, and its hook awaits it before it closes the database', async () => {
    let isStopping = false;
    async function stop() {
      isStopping = true;
      await loop;
      log.push('closed');
    }
    await boot({ providers: [hooks({ onModuleDestroy: stop })] });
    const loop = (async () => {
      while (!isStopping) await locks.withLock('item', () => sleep(20));
      log.push('loop ended');
    })();
    await close();
    expect(log).toEqual(['loop ended', 'closed']);
  });
});

describe('a call outside any request, while a hook waits', () => {
  it('runs before the database is closed, as for a message that a consumer has just taken', async () => {
    await boot({ providers: [database()] });
    const end = await closeBesideCall();
    const handled = locks.withLock('message', note('handled'));
    end();
    await Promise.all([handled, closed]);
    expect(log).toEqual(['call ended', 'handled', 'closed']);
  });

  it('is not told to stop, so that a consumer rejects no message', async () => {
    await boot({ providers: [database()] });
    const end = await closeBesideCall();
    const isToldToStop = await locks.withLock('message', () => locks.shutdownSignal.aborted);
    end();
    await closed;
    expect([isToldToStop, locks.shutdownSignal.aborted]).toEqual([false, true]);
  });

  it('that begins during a slow hook gets the whole grace period', async () => {
    const clock = new ManualClock();
    const [slow, done] = [gate(), gate()];
    const shutdownGraceMs = 2_000;
    const defaults = { ttlMs: 600_000 };
    const providers = [hooks({ onModuleDestroy: () => (log.push('hook'), slow.opened) })];
    await boot({ providers }, { clock, defaults, shutdownGraceMs });
    const end = await closeBesideCall();
    await clock.advance(shutdownGraceMs);
    await until('the hook has let work in', () => log.includes('hook') && !locks.runtime.lifecycle.gate);
    end();
    const draining = once(locks.runtime.lifecycle.closing, 'abort');
    const call = locks.withLock('late', () => (slow.open(), done.opened.then(() => 'done')));
    await draining;
    await clock.advance(shutdownGraceMs - 1);
    done.open();
    expect(await call).toBe('done');
  });

  it('is not starved, if a running call awaits it through a queue of the process', async () => {
    await boot({ providers: [database()] });
    const end = await closeBesideCall();
    for (const id of [1, 2, 3, 4, 5]) await locks.withLock('write', note(`written ${id}`));
    end();
    await closed;
    expect(log.slice(4)).toEqual(['written 5', 'call ended', 'closed']);
  });

  it('of a loop finishes between the hook that stops the loop and the one that closes the database', async () => {
    let isStopping = false;
    const stop = hooks({ onModuleDestroy: () => (isStopping = true) });
    await boot({ providers: [stop, database('beforeApplicationShutdown')] });
    const loop = (async () => {
      while (!isStopping) await locks.withLock('item', () => sleep(20).then(note('handled')));
    })();
    await Promise.all([close(), loop]);
    expect(log.slice(-2)).toEqual(['handled', 'closed']);
  });
});

describe('a stream that a hook ends', () => {
  const endStream = hooks({
    onModuleDestroy: () => (log.push('closed'), app.get(Tickers).events.complete()),
  });

  async function openEvents() {
    await boot({ providers: [endStream] });
    void fetch(`${await app.getUrl()}/ticker`, { headers: { connection: 'close' } }).then((sent) =>
      sent.text(),
    );
    await until('the stream is open', () => log.includes('subscribed'));
  }

  it('does not delay that hook with server-sent events', async () => {
    await openEvents();
    await close();
    expect(log).toEqual(['subscribed', 'closed']);
  });

  it('delays that hook only while one of its calls runs', async () => {
    await openEvents();
    app.get(Tickers).events.next('booked');
    await close();
    expect(log).toEqual(['subscribed', 'booked', 'closed']);
  });

  it('does not delay that hook on a transport, once it has emitted', async () => {
    await boot({ providers: [endStream] });
    const tcp = { transport: Transport.TCP, options: { host: '127.0.0.1', port: await freePort() } } as const;
    await app.connectMicroservice(tcp).listen();
    const client: ClientProxy = ClientProxyFactory.create(tcp);
    opened.atEnd(() => client.close());
    client.send('ticker', {}).subscribe({ next: note('received'), error: () => undefined });
    await until('the stream is open', () => log.includes('subscribed'));
    app.get(Tickers).events.next('booked');
    await until('the event has arrived', () => log.includes('received'));
    await close();
    expect(log).toEqual(['subscribed', 'booked', 'received', 'closed']);
  });
});

describe('a request that arrives while a hook waits', () => {
  it('does not start, because the database is closed', async () => {
    await boot({ providers: [database()] });
    const end = await closeBesideCall();
    const { status } = await post('1');
    end();
    expect(await status).toBe(503);
    expect(log).toEqual(['call ended', 'closed']);
  });

  it('is served during a delay of the application', async () => {
    const delay = gate();
    await boot({ providers: [database(), hooks({ beforeApplicationShutdown: () => delay.opened })] });
    const end = await closeBesideCall();
    const { status } = await post('1');
    end();
    expect(await status).toBe(201);
    delay.open();
  });

  it('is served before the hook, if the running call awaits it', async () => {
    await boot({ providers: [database()] }, { shutdownGraceMs: 3_000 });
    const end = await closeBesideCall();
    expect(await (await post('1')).status).toBe(201);
    end();
    await closed;
    expect(log).toEqual(['booked 1', 'call ended', 'closed']);
  });

  it('does not start in the second half of the grace period, in which it might not finish', async () => {
    await boot({ providers: [database()] }, { shutdownGraceMs: 3_000 });
    const end = await closeBesideCall();
    const early = await post('1');
    await early.status;
    const status = await (await post('2')).status;
    end();
    expect([status, log.includes('booked 2')]).toEqual([503, false]);
  });
});

describeWithServers(['redis'], 'a queue while a hook waits', () => {
  let redis: TestServer;
  let queues = 0;
  beforeAll(async () => (redis = await startRedis()));
  afterAll(() => redis.stop());

  describe.each(['BullMQ', 'Bull'])('of %s', (library) => {
    /** Begins the shutdown while the first of three jobs is between its two calls. */
    async function closeBesideJob(provider: ReturnType<typeof hooks>) {
      const name = `transfers-${(queues += 1)}`;
      class Transfers extends WorkerHost {
        @Inject(LockService) locks!: LockService;

        @Bull.Process()
        async process({ data: { id } }: { data: { id: number } }) {
          await this.locks.withLock('from', note(`debited ${id}`));
          if (id === 1) await until('the shutdown has begun', () => outsideJobs.aborted);
          else this.locks.shutdownSignal.throwIfAborted();
          await sleep(150);
          await this.locks.withLock('to', note(`credited ${id}`));
        }
      }
      const isBull = library === 'Bull';
      (isBull ? Bull.Processor : Processor)(name)(Transfers);
      if (isBull) Transfers.prototype.onApplicationShutdown = () => undefined as never;
      const connection = { url: redis.url };
      const module = isBull
        ? Bull.BullModule.registerQueue({ name, ...connection })
        : BullModule.registerQueue({ name, connection });
      await boot({ imports: [module], providers: [Transfers, provider] });
      await app.get(getQueueToken(name)).getJobCounts();
      const queue = (isBull ? new BullQueue(name, redis.url) : new Queue(name, { connection })) as Queue;
      opened.atEnd(() => queue.close());
      await queue.addBulk(
        [1, 2, 3].map((id) => ({
          name: isBull ? '__default__' : 'transfer',
          data: { id },
          opts: { attempts: 2 },
        })),
      );
      await until('the first job has begun', () => log.length > 0);
      await close();
      return queue;
    }

    it('finishes its running job, and keeps the others', async () => {
      const queue = await closeBesideJob(database());
      expect(log).toEqual(['debited 1', 'credited 1', 'closed']);
      expect(await queue.getWaitingCount()).toBe(2);
    });

    if (library === 'BullMQ' && NEST_CLOSES_WORKERS) return;

    it('fetches again if a hook waits for its jobs, and does not tell those to stop', async () => {
      const awaitJobs = () => until('all jobs are done', () => log.includes('credited 3'));
      await closeBesideJob(hooks({ beforeApplicationShutdown: awaitJobs }));
      expect(log).toHaveLength(6);
    });
  });

  it.each([
    [1, { completed: 1, failed: 0, waiting: 0 }],
    [2, { completed: 0, failed: 0, waiting: 1 }],
  ])(
    'tells a job with %i attempts to stop only if it runs again, when a hook awaits it',
    async (attempts, counts) => {
      const [name, connection] = [`exports-${(queues += 1)}`, { url: redis.url }];
      const clock = new ManualClock();
      @Processor(name)
      class Exports extends WorkerHost {
        async process() {
          const signal = locks.shutdownSignal;
          await locks.withLock('export', note('began'));
          await once(outsideJobs, 'abort');
          await clock.advance(HALF_OVER.shutdownGraceMs / 2);
          signal.throwIfAborted();
          locks.shutdownSignal.throwIfAborted();
        }
      }
      if (!NEST_CLOSES_WORKERS)
        Object.assign(Exports.prototype, { onModuleDestroy: () => app.get(Exports).worker.close() });
      const imports = [BullModule.registerQueue({ name, connection })];
      await boot({ imports, providers: [Exports] }, { ...HALF_OVER, clock });
      await app.get(getQueueToken(name)).getJobCounts();
      const queue = new Queue(name, { connection });
      opened.atEnd(() => queue.close());
      await queue.add('export', {}, { attempts });
      await until('the job has begun', () => log.length > 0);
      await close();
      expect(await queue.getJobCounts('completed', 'failed', 'waiting')).toEqual(counts);
    },
  );

  it('lets the backlog of a plain Worker wait, also if a bootstrap hook has created it', async () => {
    const [name, connection] = [`payouts-${(queues += 1)}`, { url: redis.url }];
    const clock = new ManualClock();
    const [first, ends] = [gate(), [] as string[]];
    const work = (job: Job) => locks.withLock('account', () => (log.push(job.id!), first.opened));
    const host = {
      worker: undefined as Worker | undefined,
      onApplicationBootstrap() {
        host.worker = new Worker(name, work, { connection, concurrency: 2 });
        for (const end of ['completed', 'failed'] as const) host.worker.on(end, () => ends.push(end));
      },
      onModuleDestroy: () => host.worker?.close(),
    };
    await boot({ providers: [hooks(host)] }, { clock });
    const queue = new Queue(name, { connection });
    opened.atEnd(() => queue.close());
    await queue.addBulk([1, 2].map(() => ({ name: 'payout', data: {} })));
    await until('the second job waits', () => locks.overview().waiting.length > 0);
    await clock.advance(20_000);
    first.open();
    await until('both jobs have ended', () => ends.length === 2);
    expect(ends).toEqual(['completed', 'completed']);
  });

  describe.each([
    ['a field', 'onModuleDestroy', (worker: Worker) => worker],
    ['a list', 'onModuleDestroy', (worker: Worker) => [worker]],
    ['a map', 'beforeApplicationShutdown', (worker: Worker) => new Map([['payouts', worker]])],
  ])('of a plain Worker in %s, which closes in %s', (_, hook, hold) => {
    /** Begins the shutdown while four jobs are running, and 196 are queued. */
    async function closeBesideBacklog(
      work: (job: Job) => Promise<unknown>,
      beforeClose = () => Promise.resolve(),
    ) {
      const [name, connection] = [`payouts-${(queues += 1)}`, { url: redis.url }];
      const queue = new Queue(name, { connection });
      opened.atEnd(() => queue.close());
      const worker = new Worker(name, work, { connection, concurrency: 4 });
      opened.atEnd(() => worker.close());
      await boot({
        providers: [hooks({ held: hold(worker), [hook]: () => beforeClose().then(() => worker.close()) })],
      });
      await queue.addBulk(Array.from({ length: 200 }, () => ({ name: 'payout', data: {} })));
      await until('four jobs have begun', () => log.length >= 4);
      await close();
      return queue.getJobCounts('completed', 'failed', 'waiting');
    }

    const payOut = ({ id }: Job) =>
      locks.withLock(`payout:${id}`, async () => {
        log.push('began');
        await until('the shutdown has begun', () => outsideJobs.aborted);
        await sleep(400 + 200 * (Number(id) % 4));
      });

    it('finishes its running jobs, and keeps the others', async () => {
      expect(await closeBesideBacklog(payOut)).toEqual({ completed: 4, failed: 0, waiting: 196 });
    });

    it('fails no job that it fetches during a slow hook', async () => {
      const work = async (job: Job) => {
        if (Number(job.id) <= 4) return payOut(job);
        log.push('fetched');
        locks.shutdownSignal.throwIfAborted();
      };
      const slowly = () => until('all jobs are fetched', () => log.length === 200);
      expect(await closeBesideBacklog(work, slowly)).toEqual({ completed: 200, failed: 0, waiting: 0 });
    });

    it('fails no running job that throws at shutdownSignal', async () => {
      const work = (job: Job) => payOut(job).then(() => locks.shutdownSignal.throwIfAborted());
      expect(await closeBesideBacklog(work)).toEqual({ completed: 4, failed: 0, waiting: 196 });
    });

    it('fails no job that refuses to begin during a shutdown', async () => {
      const work = async (job: Job) => (locks.shutdownSignal.throwIfAborted(), payOut(job));
      expect(await closeBesideBacklog(work)).toEqual({ completed: 4, failed: 0, waiting: 196 });
    });
  });
});
