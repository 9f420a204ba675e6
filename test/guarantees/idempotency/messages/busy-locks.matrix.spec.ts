// A job or an event that nobody retries waits for its lock. The queues and brokers are real. The locks are in memory, on
// a manual clock, so that a wait of a minute takes no time.

import { setTimeout as sleep } from 'node:timers/promises';

import * as Bull from '@nestjs/bull';
import { BullModule, getQueueToken, Processor, WorkerHost } from '@nestjs/bullmq';
import { Controller, Inject, Injectable, type INestApplicationContext } from '@nestjs/common';
import { ClientProxyFactory, EventPattern, Transport, type MicroserviceOptions } from '@nestjs/microservices';
import { Test } from '@nestjs/testing';
import { Queue, type Job, type JobsOptions } from 'bullmq';
import BullQueue from 'bull';
import {
  DistributedLockModule,
  IdempotencyService,
  Idempotent,
  Locked,
  LockService,
  memoryIdempotencyStore,
  memoryStore,
} from 'nestjs-distributed-lock';
import { ManualClock } from 'nestjs-distributed-lock/testing';

import { until } from '../../../support/eventually.js';
import { Opened } from '../../../support/opened.js';
import { freePort } from '../../../support/servers/free-port.js';
import { describeWithServers, startRedis, type TestServer } from '../../../support/servers/index.js';
import { gate } from '../../operations/deploys/draining.js';
import { TRANSPORTS, type MessageTransport } from '../../operations/deploys/editor-deploy.js';

const GRACE_MS = 400;
const opened = new Opened();
let effects: string[];
beforeEach(() => void (effects = []));

@Injectable()
class Accounts {
  @Inject(IdempotencyService) calls!: IdempotencyService;

  depositOnce(id: string) {
    return this.calls.runOnce(`deposit:${id}`, { onCrash: 'rerun' }, () => void effects.push(`booked ${id}`));
  }

  @Idempotent('deposit:<id>', { onCrash: 'rerun' })
  @Locked('account:<id>')
  async deposit(id: string) {
    effects.push(`booked ${id}`);
  }

  @Locked('account:<id>', { waitMs: 20_000 })
  async depositPatiently(id: string) {
    effects.push(`booked ${id}`);
  }

  @Locked('account:<id>', { onBusy: () => void effects.push('busy') })
  async depositOrElse(id: string) {
    effects.push(`booked ${id}`);
  }
}

@Controller()
class Events {
  @Inject(Accounts) accounts!: Accounts;
  beforeCall: (() => Promise<void>) | undefined;

  @EventPattern('deposited')
  async deposited(id: string) {
    await this.beforeCall?.();
    await this.accounts.deposit(id).catch(({ code }) => effects.push(code));
  }

  @EventPattern('forgotten')
  forgotten(id: string) {
    this.accounts.deposit(id).catch(({ code }) => effects.push(code));
  }
}

/** The stores of an application, and a replica on them whose clock stands still, so that it renews nothing. */
function stores() {
  const clock = new ManualClock();
  const [store, records] = [memoryStore({ clock }), memoryIdempotencyStore({ clock })];
  const dead = new LockService({ stores: { default: store }, clock: new ManualClock() });
  const deadCalls = new IdempotencyService({ store: records, clock: new ManualClock() });
  const options = { store, clock, idempotency: { store: records }, shutdownGraceMs: GRACE_MS };
  /** Lets this much time pass, once a call waits for its lock. */
  async function wait(app: INestApplicationContext, forMs: number) {
    await until('a call waits', () => app.get(LockService).overview().waiting.length > 0);
    await clock.advance(forMs);
  }
  return { module: DistributedLockModule.forRoot(options), clock, dead, deadCalls, wait };
}

describeWithServers(['redis'], 'a queue job', () => {
  let redis: TestServer;
  let queues = 0;
  beforeAll(async () => (redis = await startRedis()));
  afterAll(() => redis.stop());

  describe.each(['BullMQ', 'Bull'])('of %s', (library) => {
    type Kind = 'decorated' | 'delegating' | 'deposit' | 'depositOnce' | 'depositOrElse' | 'depositPatiently';
    type Hook = (consumer: Consumer) => Promise<unknown>;
    /** BullMQ's worker, or Bull's queue. */
    type Consumer = Record<'close' | 'pause' | 'resume', (...args: unknown[]) => Promise<void>>;

    /**
     * @param kind a processor with our decorators, one that only calls a service, or one that has an effect and then calls this method
     * @param hook the application's `onModuleDestroy`
     * @param port where the application also takes events over TCP
     */
    async function boot(kind: Kind, hook?: Hook, port?: number) {
      const name = `deposits-${(queues += 1)}`;
      class Plain extends WorkerHost {
        @Inject(Accounts) accounts!: Accounts;
        @Bull.Process()
        async process(job: Job) {
          effects.push('began');
          await this.accounts[kind as Exclude<Kind, 'decorated' | 'delegating'>](job.data.id);
        }
      }
      class Decorated extends WorkerHost {
        @Bull.Process()
        @Idempotent('job:<job.data.id>', { onCrash: 'rerun' })
        @Locked('account:<job.data.id>')
        async process(job: Job) {
          effects.push(`booked ${job.data.id}`);
        }
      }
      class Delegating extends WorkerHost {
        @Inject(Accounts) accounts!: Accounts;
        @Bull.Process()
        async process(job: Job) {
          await this.accounts.deposit(job.data.id);
        }
      }
      const processor = kind === 'decorated' ? Decorated : kind === 'delegating' ? Delegating : Plain;
      (library === 'Bull' ? Bull.Processor : Processor)(name)(processor);
      if (library === 'Bull') processor.prototype.onApplicationShutdown = () => undefined as never;
      const parts = stores();
      const module = await Test.createTestingModule({
        controllers: [Events],
        imports: [
          parts.module,
          library === 'Bull'
            ? Bull.BullModule.registerQueue({ name, url: redis.url })
            : BullModule.registerQueue({ name, connection: { url: redis.url } }),
        ],
        providers: [
          processor,
          Accounts,
          { provide: 'hook', useValue: { onModuleDestroy: (): unknown => hook?.(consumer) } },
        ],
      }).compile();
      module.useLogger(false);
      const server = port ? module.createNestMicroservice({ options: { port }, logger: false }) : undefined;
      const app = server ?? module;
      await (server ? server.listen() : module.init());
      const consumer = library === 'Bull' ? app.get(getQueueToken(name)) : app.get(processor).worker;
      await app.get(getQueueToken(name)).getJobCounts();
      let closed: Promise<void> | undefined;
      const close = () => (closed ??= app.close());
      opened.atEnd(close);
      const queue = (
        library === 'Bull'
          ? new BullQueue(name, redis.url)
          : new Queue(name, { connection: { url: redis.url } })
      ) as Queue;
      opened.atEnd(() => queue.close());
      async function add(options: JobsOptions & { timeout?: number } = {}) {
        const data = { id: '1' };
        const args = library === 'Bull' ? [data, options] : ['deposit', data, options];
        const { id } = await Reflect.apply(queue.add, queue, args);
        const state = async () => (await queue.getJob(id))!.getState();
        return async () => {
          await until(
            'the job has left its worker',
            async () => !['active', 'stuck'].includes(await state()),
          );
          return { state: await state(), attempts: (await queue.getJob(id))!.attemptsMade };
        };
      }
      return { ...parts, app, add, close, consumer: consumer as Consumer };
    }

    it.each(['decorated', 'deposit'] as const)('outlasts the lock of a killed replica (%s)', async (kind) => {
      const { app, add, dead, wait } = await boot(kind);
      await dead.acquire('account:1');
      const ending = await add();
      await wait(app, 16_000);
      expect(await ending()).toMatchObject({ state: 'completed' });
      expect(effects).toEqual(kind === 'decorated' ? ['booked 1'] : ['began', 'booked 1']);
    });

    it('outlasts the record of a killed replica', async () => {
      const { add, deadCalls, clock } = await boot('depositOnce');
      void deadCalls.runOnce(
        'deposit:1',
        { onCrash: 'rerun' },
        () => (effects.push('died'), new Promise(() => {})),
      );
      await until('the replica has died', () => effects.includes('died'));
      const ending = await add();
      await until('the job has begun', () => effects.includes('began'));
      await clock.advance(35_000);
      expect(await ending()).toMatchObject({ state: 'completed' });
      expect(effects).toEqual(['died', 'began', 'booked 1']);
    });

    it('leaves the wait to its next attempt, and waits in the last one', async () => {
      const { app, add, dead, wait } = await boot('deposit');
      await dead.acquire('account:1');
      const ending = await add({ attempts: 2 });
      await wait(app, 5_500);
      await until('the second attempt has begun', () => effects.length === 2);
      await wait(app, 10_500);
      expect(await ending()).toMatchObject({ state: 'completed' });
      expect(effects).toEqual(['began', 'began', 'booked 1']);
    });

    it('fails behind a hung holder after a minute', async () => {
      const { app, add, dead, wait } = await boot('deposit');
      await dead.acquire('account:1', { ttlMs: 600_000 });
      const ending = await add();
      await wait(app, 61_000);
      expect(await ending()).toEqual({ state: 'failed', attempts: 1 });
    });

    it('asks onBusy after 5 seconds', async () => {
      const { app, add, dead, wait } = await boot('depositOrElse');
      await dead.acquire('account:1');
      const ending = await add();
      await wait(app, 16_000);
      await ending();
      expect(effects).toEqual(['began', 'busy']);
    });

    it('does not begin after its timeout, which only Bull has', async () => {
      const { app, add, dead, wait } = await boot('deposit');
      await dead.acquire('account:1');
      const ending = await add(library === 'Bull' ? { timeout: 600_000 } : {});
      await wait(app, 16_000);
      expect(await ending()).toMatchObject({ state: library === 'Bull' ? 'failed' : 'completed' });
    });

    // `pause(true)` of Bull pauses only this process. That of BullMQ would not wait for the jobs.
    const pause = (consumer: Consumer) => consumer.pause(library === 'Bull');

    describe.each<[string, Hook | undefined]>([
      ['a shutdown', undefined],
      ['a shutdown whose hook closes the consumer', (consumer) => consumer.close()],
      ['a shutdown whose hook pauses the consumer', pause],
    ])('that %s rejects', (_, hook) => {
      it.each([
        ['goes back to its queue if it has run nothing', 'decorated', /waiting|delayed/, 0],
        ['goes back if its only call has not started', 'delegating', /waiting|delayed/, 0],
        ['fails if it may have had an effect', 'deposit', /failed/, 1],
      ] as const)('%s', async (_, kind, state, attempts) => {
        const { app, add, dead, wait, close } = await boot(kind, hook);
        await dead.acquire('account:1', { ttlMs: 600_000 });
        const ending = await add();
        await wait(app, 10_000);
        await close();
        expect(await ending()).toEqual({ state: expect.stringMatching(state), attempts });
        expect(effects).not.toContain('booked 1');
      });
    });

    it('keeps its own waitMs while a shutdown hook closes the consumer', async () => {
      const { app, add, dead, wait, close } = await boot('depositPatiently', (consumer) => consumer.close());
      await dead.acquire('account:1');
      const ending = await add();
      await wait(app, 10_000);
      const closed = close();
      await sleep(GRACE_MS);
      await wait(app, 6_000);
      await closed;
      expect(await ending()).toMatchObject({ state: 'completed' });
      expect(effects).toEqual(['began', 'booked 1']);
    });

    // Only BullMQ has a pause that ends at once. That of an idle Bull queue takes longer than this grace period.
    if (library === 'BullMQ')
      it('keeps its long wait after a shutdown hook has paused and resumed the consumer', async () => {
        const [resumed, hookEnd] = [gate(), gate()];
        const { app, add, dead, wait, close } = await boot('deposit', async (consumer) => {
          await consumer.pause(true);
          await consumer.resume();
          resumed.open();
          await hookEnd.opened;
        });
        opened.atEnd(async () => hookEnd.open());
        await dead.acquire('account:1');
        void close();
        await resumed.opened;
        const ending = await add();
        await wait(app, 10_000);
        await sleep(GRACE_MS);
        await wait(app, 6_000);
        expect(await ending()).toMatchObject({ state: 'completed' });
      });

    it('does not end the long wait of an event with its own', async () => {
      const [port, hookStart, mayClose, hookEnd] = [await freePort(), gate(), gate(), gate()];
      const hook: Hook = async (consumer) => {
        hookStart.open();
        await mayClose.opened;
        await consumer.close();
        await hookEnd.opened;
      };
      const { app, add, dead, clock, close } = await boot('deposit', hook, port);
      opened.atEnd(async () => [mayClose, hookEnd].forEach(({ open }) => open()));
      const client = ClientProxyFactory.create({ transport: Transport.TCP, options: { port } });
      opened.atEnd(async () => client.close());
      await Promise.all([dead.acquire('account:1'), dead.acquire('account:2')]);
      // Both calls begin during the hook, or it would wait for them.
      app.get(Events).beforeCall = () => (void close(), hookStart.opened);
      client.emit('deposited', '2');
      await hookStart.opened;
      const ending = await add();
      await until('both calls wait', () => app.get(LockService).overview().waiting.length === 2);
      await clock.advance(10_000);
      client.close();
      mayClose.open();
      expect(await ending()).toMatchObject({ state: 'failed' });
      await clock.advance(6_000);
      await until('the handler has ended', () => effects.length > 1);
      expect(effects).toEqual(['began', 'booked 2']);
    });

    if (library === 'Bull')
      it('does not connect again after a hook has closed its queue', async () => {
        const { add, close, consumer } = await boot('deposit', (consumer) => consumer.close());
        const ending = await add();
        await ending();
        await close();
        const { clients } = consumer as unknown as BullQueue.Queue;
        expect(clients.map(({ status }) => status)).toEqual(['end', 'end', 'end']);
      });

    it('keeps its long wait while the consumer is paused outside a shutdown', async () => {
      const { app, add, dead, wait, consumer } = await boot('deposit');
      await dead.acquire('account:1');
      const ending = await add();
      await wait(app, 10_000);
      const paused = pause(consumer);
      await sleep(GRACE_MS);
      await wait(app, 6_000);
      await paused;
      expect(await ending()).toMatchObject({ state: 'completed' });
    });
  });
});

describeWithServers(['redis', 'nats', 'rabbitmq'], 'an event behind the lock of a killed replica', () => {
  it.each([
    ['TCP', 'deposited', {}, 'booked 1'],
    ['Redis', 'deposited', {}, 'booked 1'],
    ['Redis', 'forgotten', {}, 'booked 1'],
    ['NATS', 'deposited', {}, 'booked 1'],
    ['RabbitMQ', 'deposited', {}, 'booked 1'],
    ['RabbitMQ', 'deposited', { noAck: false }, 'LOCK_TIMEOUT'],
  ] as const)('on %s, "%s" with %j ends as "%s"', async (name, pattern, more, effect) => {
    const { startBroker, options }: MessageTransport = TRANSPORTS[name];
    const port = startBroker ? opened.server(await startBroker()).port : await freePort();
    const given = options(port, '')!;
    const { module, dead, wait } = stores();
    const built = Test.createTestingModule({
      imports: [module],
      controllers: [Events],
      providers: [Accounts],
    });
    const transport = { ...given, options: { ...given.options, ...more } } as MicroserviceOptions;
    const app = (await built.compile()).createNestMicroservice({ ...transport, logger: false });
    await app.listen();
    opened.atEnd(() => app.close());
    const client = ClientProxyFactory.create(given as never);
    opened.atEnd(async () => client.close());
    await dead.acquire('account:1');
    client.emit(pattern, '1');
    await wait(app, 16_000);
    await until('the handler has ended', () => effects.length > 0);
    expect(effects).toEqual([effect]);
  });
});
