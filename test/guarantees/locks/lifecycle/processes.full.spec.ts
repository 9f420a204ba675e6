import { fork } from 'node:child_process';
import { once } from 'node:events';
import { join } from 'node:path';

import { LockService } from 'nestjs-distributed-lock';
import { createIdempotencyTable, createLockTables } from 'nestjs-distributed-lock/typeorm';

import { databases, type TestDatabase } from '../../../support/databases.js';
import { eventually } from '../../../support/eventually.js';
import { describeWithServers, startRedis, type TestServer } from '../../../support/servers/index.js';
import { lockKeysOf, type Methods } from './nested-app.js';
import { bootReplica, sampleOf, type Setup } from './real-replica.js';

const RUNNER = join(__dirname, '../../../support/processes/run-typescript.mjs');

describeWithServers(['redis', 'postgres'], 'nested calls in real processes', () => {
  let redis: TestServer;
  let database: TestDatabase;

  beforeAll(async () => {
    [redis, database] = await Promise.all([startRedis(), databases.postgres.start()]);
    const admin = await database.connect();
    await admin.query('CREATE TABLE effect (namespace text, cell text, level text)');
    await createLockTables(admin);
    await createIdempotencyTable(admin);
    await admin.destroy();
  });
  afterAll(() => Promise.all([redis.stop(), database.stop()]));

  describe.each(['redis', 'postgres'])('on %s', (kind) => {
    it.each([
      ['SIGTERM', 'outer', 'paid'],
      ['SIGKILL', 'inner', undefined],
      ['forceRelease', 'inner', 'unknown'],
    ] as const)('survive %s', async (fault, parksAt, reported) => {
      const store = kind === 'redis' ? redis.url : database.place;
      const setup: Setup = { store, database: database.place, namespace: `${kind}-${fault}` };
      const cells = sampleOf(setup);
      const dataSource = await database.connect();
      const other = await bootReplica(setup, dataSource);
      const locks = other.get(LockService);
      const victim = fork(RUNNER, [
        join(__dirname, 'replica-process.ts'),
        JSON.stringify({ ...setup, parksAt }),
      ]);
      const exited = once(victim, 'exit');
      const messages: unknown[] = [];
      victim.on('message', (message) => messages.push(message));
      try {
        await eventually(() => expect(messages).toEqual(cells.map(() => 'parked')));
        messages.length = 0;
        if (fault === 'forceRelease') {
          for (const [key] of cells.map(lockKeysOf))
            await locks.forceRelease(key!, {
              token: (await locks.show(key!)).holder!.token!,
              reason: 'hangs',
            });
        } else {
          victim.kill(fault);
          await exited;
        }
        await eventually(() => expect(messages).toEqual(reported ? cells.map(() => reported) : []));

        for (const cell of cells) {
          const { id, outer, inner } = cell;
          const isRetried = reported !== 'paid' || outer === 'idempotent';
          expect(isRetried ? await other.get<Methods>(id).outer() : reported).toBe('paid');
          for (const key of lockKeysOf(cell)) expect((await locks.show(key)).holder).toBeNull();
          const rows: { level: string }[] = await dataSource.query(
            'SELECT level FROM effect WHERE namespace = $1 AND cell = $2',
            [setup.namespace, id],
          );
          const counts = ['outer', 'inner'].map((level) => rows.filter((row) => row.level === level).length);
          // The retry repeats only what no transaction has rolled back.
          const outerRuns = reported === 'paid' || outer === 'transactional' ? 1 : 2;
          expect([id, ...counts]).toEqual([id, outerRuns, inner === 'transactional' ? 1 : outerRuns]);
        }
        expect(
          await dataSource.query(
            "SELECT pid FROM pg_stat_activity WHERE datname = current_database() AND state = 'idle in transaction' AND query LIKE 'INSERT INTO effect%'",
          ),
        ).toEqual([]);
      } finally {
        victim.kill('SIGKILL');
        await other.close();
        await dataSource.destroy();
      }
    });
  });
});
