// A user that may lock, but has no access to the process registry, where the pauses of jobs are stored.
import { Logger } from '@nestjs/common';
import { Cron, ScheduleModule } from '@nestjs/schedule';
import { Test } from '@nestjs/testing';
import { Redis } from 'ioredis';
import { DistributedLockModule, Locked, ScheduledJobs } from 'nestjs-distributed-lock';

import { eventually } from '../../../support/eventually.js';
import { Opened } from '../../../support/opened.js';
import { describeWithServers, startRedis } from '../../../support/servers/index.js';
import { startMongoReplicaSet } from '../../../support/servers/mongodb-server.js';

interface NarrowUser {
  readonly url: string;
  /** What the warning advises. */
  readonly advice: string;
  followAdvice(): Promise<unknown>;
}

async function redisUser(opened: Opened): Promise<NarrowUser> {
  const { url } = opened.server(await startRedis());
  const admin = new Redis(url);
  opened.atEnd(async () => admin.disconnect());
  const keys = ['~lock:{*', '~lock:fence', '~lock:generation', '~idempotency:*'];
  await admin.call('ACL', 'SETUSER', 'app', 'on', '>secret', ...keys, '&*', '+@all');
  return {
    url: url.replace('//', '//app:secret@'),
    advice: 'Add ~lock:processes* to its ACL',
    followAdvice: () => admin.call('ACL', 'SETUSER', 'app', '~lock:processes*'),
  };
}

async function mongoUser(opened: Opened): Promise<NarrowUser> {
  const set = await startMongoReplicaSet({ login: true });
  opened.atEnd(() => set.stop());
  const allow = (collection: string, ...actions: string[]) => ({
    resource: { db: 'app', collection },
    actions: ['createCollection', 'createIndex', ...actions],
  });
  const used = ['lock_lease', 'idempotency_record', 'idempotency_journal'];
  const privileges = [allow(''), ...used.map((name) => allow(name, 'find', 'insert', 'update', 'remove'))];
  await set.admin({ createRole: 'narrow', privileges, roles: [] });
  await set.admin({ createUser: 'narrow', pwd: 'secret', roles: ['narrow'] });
  return {
    url: `${set.url.replace(/app:[^@]+/, 'narrow:secret').replace(/[&?]authSource=\w+/, '')}&authSource=admin`,
    advice: 'Give it the role readWrite',
    followAdvice: () => set.admin({ grantRolesToUser: 'narrow', roles: [{ role: 'readWrite', db: 'app' }] }),
  };
}

for (const [server, userOn] of [
  ['redis', redisUser],
  ['mongodb', mongoUser],
] as const)
  describeWithServers([server], `A user of ${server} without access to the pauses`, () => {
    const opened = new Opened();
    afterEach(() => jest.restoreAllMocks());

    it('runs its jobs, is warned once, and can pause them only after it has followed the advice', async () => {
      const user = await userOn(opened);
      const warn = jest.spyOn(Logger.prototype, 'warn').mockReturnValue();
      let runs = 0;
      class Sweeper {
        @Cron('* * * * * *')
        @Locked('sweep')
        async sweep() {
          runs += 1;
        }
      }
      const app = await Test.createTestingModule({
        imports: [
          ScheduleModule.forRoot(),
          DistributedLockModule.forRoot({ store: user.url, namespace: 'shop' }),
        ],
        providers: [Sweeper],
      }).compile();
      opened.atEnd(() => app.close());
      const jobs = (await app.init()).get(ScheduledJobs);

      await eventually(() => expect(runs).toBeGreaterThanOrEqual(2));
      const warnings = warn.mock.calls.map(String).filter((line) => line.includes('JOB_PAUSES_UNREADABLE'));
      expect(warnings).toEqual([expect.stringContaining(user.advice)]);
      await expect(jobs.pause('sweep')).rejects.toMatchObject({
        code: 'LOCK_CONFIG_INVALID',
        outcome: 'not-started',
      });
      expect((await jobs.history('sweep')).runs).toEqual([]);

      await user.followAdvice();
      await jobs.pause('sweep');
      expect((await jobs.list())[0]).toHaveProperty('paused');
    });
  });
