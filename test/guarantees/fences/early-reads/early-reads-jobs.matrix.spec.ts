// Checks that a job's reads before a lock are tracked anywhere in the job, as those of an HTTP request are.
import { once } from 'node:events';

import { BullModule, getQueueToken, Processor, WorkerHost } from '@nestjs/bullmq';
import { Injectable } from '@nestjs/common';
import { Cron, CronExpression, ScheduleModule } from '@nestjs/schedule';
import type { Queue } from 'bullmq';
import { LeaderElection, Locked, LockService } from 'nestjs-distributed-lock';
import { DistributedLockTypeOrmModule } from 'nestjs-distributed-lock/typeorm';

import { databases, type TestDatabase } from '../../../support/databases.js';
import { eventually } from '../../../support/eventually.js';
import { describeWithServers, type RedisServer, startRedis } from '../../../support/servers/index.js';
import { Applications } from '../../checks/application.js';
import { apart, outcomeOf } from './contention.js';

describeWithServers(['postgres', 'redis'], 'the reads of a job', () => {
  let database: TestDatabase;
  let redis: RedisServer;
  let apps: Applications;

  beforeAll(async () => {
    database = await databases.postgres.start();
    redis = await startRedis();
  });
  afterEach(() => apps.close());
  afterAll(() => Promise.all([database.stop(), redis.stop()]));

  /** An application with a queue, a cron job and a leader. Each of them runs the work that it is given, once. */
  async function boot() {
    apps = new Applications();
    const { accounts, Data } = await apps.accounts(database);
    const waiting = new Map<string, () => Promise<void>>();
    const runNext = async (place: string) => {
      const work = waiting.get(place);
      waiting.delete(place);
      await work?.();
    };

    @Processor('fees')
    class Fees extends WorkerHost {
      process() {
        return runNext('a BullMQ job');
      }
    }
    @Injectable()
    class Nightly {
      @Cron(CronExpression.EVERY_SECOND)
      @Locked('nightly')
      async run() {
        await runNext('a cron job');
      }
    }
    const app = await apps.boot({
      imports: [
        Data,
        apps.root(),
        DistributedLockTypeOrmModule.forRoot(),
        ScheduleModule.forRoot(),
        BullModule.forRoot({ connection: { url: redis.url, maxRetriesPerRequest: null } }),
        BullModule.registerQueue({ name: 'fees' }),
      ],
      providers: [Fees, Nightly],
    });
    const locks = app.get(LockService);
    const locked = <T>(work: () => Promise<T>) => locks.withLock('account:42', work);
    const load = () => accounts.findOneByOrFail({ id: 42 });
    return {
      accounts,
      locks,
      locked,
      load,
      withdraw30: () => apart(() => locked(() => accounts.decrement({ id: 42 }, 'balance', 30))),
      balance: async () => (await apart(load)).balance,
      async run(place: string, work: () => Promise<unknown>) {
        const outcome = new Promise((done) => waiting.set(place, () => outcomeOf(work()).then(done)));
        if (place === 'a BullMQ job')
          await app.get<Queue>(getQueueToken('fees'), { strict: false }).add('fee', {});
        if (place === 'a locked call') await apart(() => locks.withLock('batch', () => runNext(place)));
        return outcome;
      },
    };
  }
  type Bank = Awaited<ReturnType<typeof boot>>;

  const LOADS = {
    'after the first await of a function': async ({ load }: Bank) => {
      await Promise.resolve();
      return load();
    },
    'in Promise.all()': ({ load, accounts }: Bank) =>
      Promise.all([load(), accounts.findBy({ id: 1 })]).then(([account]) => account),
    'in an earlier locked call': ({ load, locked }: Bank) => locked(load),
  };

  describe.each(['a BullMQ job', 'a cron job', 'a locked call'])('in %s', (place) => {
    it('reject a lost update', async () => {
      const bank = await boot();
      const { accounts, locked, withdraw30 } = bank;
      for (const [how, load] of Object.entries(LOADS)) {
        await apart(() => locked(() => accounts.update(42, { balance: 100 })));
        const ended = await bank.run(place, async () => {
          const account = await load(bank);
          await withdraw30();
          await locked(() => accounts.update(42, { balance: account.balance - 10 }));
        });

        expect([how, ended, await bank.balance()]).toEqual([how, 'UNFENCED_WRITE', 70]);
      }
    });

    it('do not count against the next job', async () => {
      const { accounts, locked, load, withdraw30, run } = await boot();
      await run(place, load);
      await withdraw30();

      expect(await run(place, () => locked(() => accounts.update(42, { balance: 0 })))).toBe('written');
    });
  });

  it("do not count against a leader's later calls", async () => {
    const { accounts, locks, locked, load, withdraw30 } = await boot();
    let outcome: string | undefined;
    const resign = new LeaderElection(locks).lead('poller', async ({ signal }) => {
      await locked(load);
      await withdraw30();
      outcome = await outcomeOf(locked(() => accounts.update(42, { balance: 0 })));
      await once(signal, 'abort');
    });
    apps.later(resign);

    await eventually(() => expect(outcome).toBe('written'));
  });
});
