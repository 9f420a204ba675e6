import { mkdtempSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

import { Cron } from '@nestjs/schedule';
import { CurrentLease, Lease, Locked, LockService } from 'nestjs-distributed-lock';
import {
  createLockTables,
  FencedBy,
  guardDataSource,
  LockTokenColumn,
} from 'nestjs-distributed-lock/typeorm';
import { Column, DataSource, Entity, PrimaryColumn } from 'typeorm';

import { removeDatabaseFolder } from '../../../libs/distributed-lock/test/database-folder.js';
import {
  advance,
  cluster,
  DAILY,
  lastState,
  MINUTE,
  report,
  sleep,
  until,
  useJobCluster,
} from './job-cluster.js';

useJobCluster();

const failCommands = (...names: ('renew' | 'tryAcquire' | 'release')[]) =>
  names.map((name) => jest.spyOn(cluster.store, name).mockRejectedValue(new Error('connection refused')));

async function loseLocks() {
  const [renewals] = failCommands('renew');
  await sleep(17_000);
  renewals!.mockRestore();
}
const ignoringErrors = async (work: () => unknown) => {
  await Promise.resolve()
    .then(work)
    .catch(() => undefined);
};
const Wrapped: MethodDecorator = (_target, _name, descriptor: PropertyDescriptor) => {
  const original = descriptor.value;
  descriptor.value = function (...args: unknown[]) {
    return original.apply(this, args);
  };
};

type Use = (lease: Lease, locks: LockService) => unknown;
describe.each(['stop', 'rerun'] as const)("with onCrash: '%s'", (onCrash) => {
  it.each<[string, string, { before?: Use; after?: Use; above?: MethodDecorator }]>([
    ['never looks at its lease', 'finished', {}],
    ['checks its lease only before the loss', 'finished', { before: (lease) => lease.assertHeld() }],
    ['has taken the signal', 'interrupted', { before: (lease) => lease.signal }],
    ['has taken the token', 'interrupted', { before: (lease) => lease.token }],
    ['has seen the state', 'interrupted', { after: (lease) => lease.state }],
    ['has caught LEASE_LOST', 'interrupted', { after: (lease) => lease.assertHeld() }],
    ['has made a locked call', 'interrupted', { after: (_, locks) => locks.withLock('other', {}, () => 1) }],
    ['has a decorator above @Locked', 'interrupted', { above: Wrapped }],
  ])(
    'a job that returns after a lost lock, and %s, counts as %s',
    async (_, expected, { before, after, above = () => undefined }) => {
      let runs = 0;
      class Reports {
        @Cron(DAILY, { timeZone: 'UTC' })
        @above
        @Locked('report', { onCrash })
        async write(_plannedAt: Date, @CurrentLease() lease?: Lease) {
          if ((runs += 1) > 1) return;
          before?.(lease!, locks);
          await loseLocks();
          await ignoringErrors(() => after?.(lease!, locks));
        }
      }
      const locks = (await cluster.boot(Reports)).get(LockService);
      await advance(MINUTE);
      const app = await cluster.restartAt('03-01T06:05', Reports);
      const ifInterrupted = onCrash === 'rerun' ? [2, 'done'] : [1, 'failed'];
      expect([runs, await lastState(app)]).toEqual(expected === 'finished' ? [1, 'done'] : ifInterrupted);
      expect(cluster.logged('LOCK_LOST')[0]).toMatch(/blocked the event loop.*ttlMs/);
    },
  );
});

it('fails the tick of a job that has caught the rejection of a guarded write', async () => {
  @Entity()
  @FencedBy('report')
  class Line {
    @PrimaryColumn('int') id!: number;
    @Column('text') text!: string;
    @LockTokenColumn() lockToken!: number;
  }
  const folder = mkdtempSync(join(tmpdir(), 'finished-runs-'));
  const source = await new DataSource({
    type: 'better-sqlite3',
    database: join(folder, 'app.db'),
    entities: [Line],
    synchronize: true,
  }).initialize();
  await createLockTables(source.createQueryRunner());
  const work = () =>
    loseLocks().then(() => ignoringErrors(() => source.manager.insert(Line, { id: 1, text: 'late' })));
  const app = await cluster.boot(report(DAILY, { work }));
  guardDataSource(source, app.get(LockService));
  await advance(MINUTE);
  expect(await source.manager.count(Line)).toBe(0);
  const state = await lastState(await cluster.restartAt('03-01T06:05', report(DAILY)));
  await source.destroy();
  removeDatabaseFolder(folder);
  expect([cluster.runs.length, state]).toEqual([1, 'failed']);
});

it('stores a success after an outage that outlasts the lock', async () => {
  const work = () => {
    for (const command of failCommands('renew', 'tryAcquire', 'release'))
      setTimeout(() => command.mockRestore(), 20_000);
  };
  await cluster.boot(report(DAILY, { work }));
  await advance(MINUTE);
  const app = await cluster.restartAt('03-01T06:05', report(DAILY));
  expect([cluster.runs.length, await lastState(app)]).toEqual([1, 'done']);
});

it('runs each tick that was due during an outage, once the store is back', async () => {
  await cluster.boot(report('* * * * *'));
  const commands = failCommands('renew', 'tryAcquire', 'release');
  await until('03-01T06:02:20');
  expect(cluster.runs).toEqual([]);
  for (const command of commands) command.mockRestore();
  await until('03-01T06:02:50');
  expect(cluster.runs.toSorted()).toEqual(['03-01T06:00', '03-01T06:01', '03-01T06:02']);
});

it('names maxHoldMs while a job outlasts it, and stores its late success', async () => {
  const app = await cluster.boot(
    report(DAILY, { work: () => sleep(3 * MINUTE), lock: { maxHoldMs: MINUTE } }),
  );
  await until('03-01T06:02');
  expect((await app.jobs.history('report')).runs).toMatchObject([
    { error: expect.stringMatching(/maxHoldMs.*still be running/) },
  ]);
  await until('03-01T06:04');
  expect(await lastState(app)).toBe('done');
});
