/* Hurried programs with steps beside other tools. hurried-payments.matrix.spec.ts has those with the library alone. */
import { BullModule, getQueueToken, Processor, WorkerHost } from '@nestjs/bullmq';
import { Body, Controller, Injectable, Param, Post } from '@nestjs/common';
import { Test } from '@nestjs/testing';
import { ClsPluginTransactional, Transactional, TransactionHost } from '@nestjs-cls/transactional';
import { TransactionalAdapterTypeOrm } from '@nestjs-cls/transactional-adapter-typeorm';
import { Job, type Queue, QueueEvents } from 'bullmq';
import { ClsModule } from 'nestjs-cls';
import { type Attempt, CurrentAttempt, Idempotent, Locked, LockService } from 'nestjs-distributed-lock';
import { FencedDatabase, prismaAdapter } from 'nestjs-distributed-lock/orm';
import { LockTesting } from 'nestjs-distributed-lock/testing';
import { createLockTables, DistributedLockTypeOrmModule } from 'nestjs-distributed-lock/typeorm';
import request from 'supertest';
import { DataSource, type EntityManager } from 'typeorm';

import { type PrismaClient, prismaClientAt } from '../../../orm/prisma-client.js';
import { databases } from '../../../support/databases.js';
import { describeWithServers, startRedis } from '../../../support/servers/index.js';
import { CARD, KeyedProvider, RERUN } from './keyed-provider.js';
import {
  addRefund,
  afterTest,
  boot,
  failing,
  Invoice,
  MISTAKES,
  QUIET,
  recover,
  shop,
  told,
  UNFINISHED,
} from './shop.js';

describe('with @Transactional()', () => {
  type Host = TransactionHost<TransactionalAdapterTypeOrm>;
  const cls = () => {
    const adapter = new TransactionalAdapterTypeOrm({ dataSourceToken: DataSource });
    return {
      imports: [ClsModule.forRoot({ global: true, plugins: [new ClsPluginTransactional({ adapter })] })],
      guard: DistributedLockTypeOrmModule.forRootAsync({
        inject: [TransactionHost],
        useFactory: (host: Host) => ({ currentManager: () => host.tx }),
      }),
    };
  };

  it.each(['above', 'below'])('rejects a method that has it %s the other decorators', async (where) => {
    const provider = new KeyedProvider();
    const { billing } = await shop(
      (id, _, attempt) => attempt.step('charge', { id }, provider.charge, CARD),
      {
        ...cls(),
        [where]: [Transactional()],
      },
    );
    await expect(billing.pay('1', '')).rejects.toThrow('inside a transaction');
    expect(provider.keys).toEqual([]);
  });
});

describeWithServers(['postgres'], 'a booking that ignores the manager of attempt.transaction()', () => {
  const WAYS = ['an injected repository', 'a transaction of its own'];

  it.each(WAYS)('is rejected with TypeORM if it uses %s', async (way) => {
    const provider = new KeyedProvider();
    const { billing, db, invoice, calls } = await shop(
      async (id, _, attempt): Promise<void> => {
        await attempt.step('refund', { id }, provider.charge, RERUN);
        const book = addRefund(id, 100);
        await attempt.transaction('book', () => (way === WAYS[0] ? book(db.manager) : db.transaction(book)));
      },
      { kind: 'postgres' },
    );
    await expect(billing.pay('1', '')).rejects.toHaveProperty('code', 'OUTSIDE_TRANSACTION');
    expect(await invoice()).toMatchObject({ refunded: 0 });
    expect(await calls.unfinished()).toHaveLength(1);
  });

  it.each([
    { client: 'tx', balance: 100 },
    { client: 'prisma', balance: 200 },
  ])(
    'books $balance of 100 with Prisma after a rollback if it writes through $client',
    async ({ client, balance }) => {
      const database = await databases.postgres.start();
      afterTest(() => database.stop());
      const admin = await database.connect();
      await createLockTables(admin);
      await admin.query('CREATE TABLE account AS SELECT 1 AS id, 0 AS balance');
      const prisma = await prismaClientAt(database.place, 'postgres');
      afterTest(() => prisma.$disconnect());
      const [provider, commit] = [new KeyedProvider(), failing('deadlock')];

      @Injectable()
      class Database extends FencedDatabase<PrismaClient> {
        constructor(locks: LockService) {
          super({
            adapter: prismaAdapter(prisma),
            database: database.place,
            keys: ['account:<id>'],
            unguardedKeys: ['account:<id>'],
            locks,
          });
        }
      }
      class Accounts {
        @Idempotent('top-up:<id>', { recover: true })
        @Locked('account:<id>')
        async topUp(id: number, @CurrentAttempt() attempt?: Attempt) {
          await attempt!.step('charge', { id }, provider.charge, CARD);
          await attempt!.transaction('book', async (tx: PrismaClient) => {
            await (client === 'tx' ? tx : prisma).account.updateMany({
              data: { balance: { increment: 100 } },
            });
            commit();
          });
        }
      }
      const app = await Test.createTestingModule({
        imports: [LockTesting.module()],
        providers: [Database, Accounts],
      }).compile();
      afterTest(() => app.close());
      await app.init();

      expect(await told(app.get(Accounts).topUp(1))).toBe(UNFINISHED);
      expect(await LockTesting.recover()).toEqual([]);
      expect(provider.charges).toHaveLength(1);
      expect(await admin.query('SELECT balance FROM account')).toEqual([{ balance }]);
      expect(MISTAKES).toContain('A write ignores the `tx`');
    },
  );
});

describe('in observing mode', () => {
  const observing = () => ({ guard: DistributedLockTypeOrmModule.forRoot({ mode: 'observe' }) });

  it('books once', async () => {
    const smtp = failing('smtp 451');
    const { pay, invoice, report } = await shop(async (id, _, attempt) => {
      await attempt.transaction('book', addRefund(id, 100));
      await attempt.step('mail', { id }, async () => smtp(), RERUN);
    }, observing());
    expect(await pay('1', '')).toBe(UNFINISHED);
    await recover();
    expect(await invoice()).toMatchObject({ refunded: 100 });
    expect(await report()).toEqual(QUIET);
  });

  it('still rejects a step inside a transaction', async () => {
    const provider = new KeyedProvider();
    const { billing, db } = await shop(
      (id, _, attempt): Promise<unknown> =>
        db.transaction(() => attempt.step('charge', { id }, provider.charge, CARD)),
      observing(),
    );
    await expect(billing.pay('1', '')).rejects.toThrow('inside a transaction');
    expect(provider.keys).toEqual([]);
  });
});

describe('with a foreign decorator', () => {
  type Run = (...args: unknown[]) => Promise<unknown>;
  const around =
    (advice: (run: Run, args: unknown[]) => unknown): MethodDecorator =>
    (_target, _name, descriptor: PropertyDescriptor) => {
      const method = descriptor.value as Run;
      descriptor.value = function (...args: unknown[]) {
        return advice(method.bind(this), args);
      };
    };
  const retry = around((run, args) => run(...args).catch(() => run(...args)));
  const swallow = around((run, args) => run(...args).catch(() => 'failed'));
  const toCents = around((run, [id, euros, ...rest]) => run(id, Number(euros) * 100, ...rest));

  async function refund(decorator: MethodDecorator, where: string, failure: string) {
    const provider = failure === 'step' ? new KeyedProvider('timeout') : new KeyedProvider();
    const connect = failing('connection terminated', failure === 'booking' ? 1 : 0);
    const { pay, invoice, report } = await shop<number>(
      async (id, amount, attempt) => {
        await attempt.step('refund', { id }, provider.charge, RERUN);
        await attempt.transaction('book', async (manager: EntityManager) => {
          connect();
          await addRefund(id, amount)(manager);
        });
      },
      { [where]: [decorator] },
    );
    await pay('1', 5);
    await recover();
    return { refunds: provider.charges.length, booked: (await invoice()).refunded, ...(await report()) };
  }

  it.each([
    ['retries', 'above', 'step', retry, 5],
    ['retries', 'above', 'booking', retry, 5],
    ['retries', 'below', 'step', retry, 5],
    ['retries', 'below', 'booking', retry, 5],
    ['swallows errors', 'above', 'step', swallow, 5],
    ['swallows errors', 'above', 'booking', swallow, 5],
    ['swallows errors', 'below', 'step', swallow, 5],
    ['swallows errors', 'below', 'booking', swallow, 5],
    ['converts an argument', 'above', 'booking', toCents, 500],
    ['converts an argument', 'below', 'booking', toCents, 500],
  ])('is right if that %s %s @Idempotent, and the %s fails', async (_, where, failure, decorator, booked) => {
    expect(await refund(decorator, where, failure)).toEqual({ refunds: 1, booked, ...QUIET });
  });

  it('is listed and logged if that converts an argument above @Idempotent, and drops the others', async () => {
    const dropping = around((run, [id, euros]) => run(id, Number(euros) * 100));
    const { booked, listed, ...rest } = await refund(dropping, 'above', 'booking');
    expect([booked, listed.length, JSON.stringify(rest)]).toEqual([
      0,
      1,
      expect.stringContaining('RECOVERY_FAILED'),
    ]);
  });

  it('is listed and logged if that returns from a cache above @Idempotent', async () => {
    let cached: Promise<unknown> | undefined;
    const cache = around((run, args) => (cached ??= run(...args).catch(() => 'failed')));
    const { booked, listed, ...rest } = await refund(cache, 'above', 'booking');
    expect([booked, listed.length, JSON.stringify(rest)]).toEqual([
      0,
      1,
      expect.stringContaining('RECOVERY_FAILED'),
    ]);
  });
});

describe('over HTTP', () => {
  async function serve(options: { recover?: boolean } = {}) {
    const provider = new KeyedProvider('timeout');
    @Injectable()
    class Billing {
      @Idempotent('payment:<id>', { recover: true })
      async pay(id: string, card: string, @CurrentAttempt() attempt?: Attempt) {
        return attempt!.step('charge', { id, card }, provider.charge, CARD);
      }
    }
    @Controller()
    class Routes {
      constructor(private readonly billing: Billing) {}

      @Post('service/:id')
      @Idempotent({ caller: 'anybody' })
      async inService(@Param('id') id: string, @Body('card') card: string) {
        return this.billing.pay(id, card);
      }

      @Post('route/:id')
      @Idempotent({ caller: 'anybody', ...options })
      async inRoute(
        @Param('id') id: string,
        @Body('card') card: string,
        @CurrentAttempt() attempt?: Attempt,
      ) {
        return attempt!.step('charge', { id, card }, provider.charge, CARD);
      }
    }
    const { app, report } = await boot({ controllers: [Routes], providers: [Billing] });
    await app.listen(0, '127.0.0.1');
    const post = async (path: string, key: string, card: string) =>
      (await request(app.getHttpServer()).post(path).set('Idempotency-Key', key).send({ card })).status;
    return { provider, post, report };
  }

  it('charges once with a business key if the customer tries another card after a timeout', async () => {
    const { provider, post } = await serve();
    expect([await post('/service/1', 'a', 'visa'), await post('/service/1', 'b', 'amex')]).toEqual([
      503, 503,
    ]);
    await recover();
    expect(await post('/service/1', 'a', 'visa')).toBe(201);
    expect(provider.charges).toEqual([{ id: '1', card: 'visa' }]);
  });

  it('charges both cards with only a client key, as the docs say, and lists the first call', async () => {
    const { provider, post, report } = await serve();
    expect([await post('/route/1', 'a', 'visa'), await post('/route/1', 'b', 'amex')]).toEqual([503, 201]);
    expect(provider.charges).toHaveLength(2);
    expect(await report()).toEqual({ listed: ['no-recover'], logged: ['CALL_UNFINISHED'] });
    expect(MISTAKES).toContain('The steps are in a route that reads `Idempotency-Key`');
  });

  it('rejects recover on a route', async () => {
    await expect(serve({ recover: true })).rejects.toThrow('Move the work and the option to a service');
  });
});

describeWithServers(['redis'], 'in a BullMQ processor', () => {
  async function runJob(options: { recover: boolean }) {
    const provider = new KeyedProvider('timeout');
    const redis = await startRedis();
    afterTest(() => redis.stop());
    const connection = { url: redis.url, maxRetriesPerRequest: null };
    @Processor('refunds')
    class Refunds extends WorkerHost {
      @Idempotent('refund:<job.data.id>', { ...options, fingerprint: (job: Job) => job.data })
      @Locked('invoice:<job.data.id>')
      async process(job: Job<{ id: string }>, _token?: string, @CurrentAttempt() attempt?: Attempt) {
        await attempt!.step('refund', job.data, provider.charge, RERUN);
        await attempt!.transaction('book', addRefund(job.data.id, 100));
      }
    }
    const { app, db } = await boot({
      imports: [BullModule.forRoot({ connection }), BullModule.registerQueue({ name: 'refunds' })],
      providers: [Refunds],
    });
    const events = new QueueEvents('refunds', { connection });
    afterTest(() => events.close());
    await events.waitUntilReady();
    const job = await app.get<Queue>(getQueueToken('refunds')).add('refund', { id: '1' }, { attempts: 2 });
    const outcome = await told(job.waitUntilFinished(events));
    const { refunded } = await db.manager.findOneByOrFail(Invoice, { id: '1' });
    return { outcome, refunds: provider.charges.length, refunded };
  }

  it("is finished by the job's next attempt", async () => {
    expect(await runJob({ recover: false })).toEqual({ outcome: 'ok', refunds: 1, refunded: 100 });
  });

  it('rejects recover, because a job cannot be stored', async () => {
    const outcome = expect.stringContaining('Pass ids and plain data');
    expect(await runJob({ recover: true })).toEqual({ outcome, refunds: 0, refunded: 0 });
  });
});
