// One call locks 100 or 1,000 accounts on Redis, and changes their guarded rows on PostgreSQL.
import 'reflect-metadata';

import { LockService } from 'nestjs-distributed-lock';
import { redisStore } from 'nestjs-distributed-lock/redis';
import { createLockTables, guardDataSource, lockTokenColumn } from 'nestjs-distributed-lock/typeorm';
import { DataSource, EntitySchema } from 'typeorm';

import { startPostgres } from './setup/postgres-server.mjs';
import { startContenders, stop } from './setup/processes.mjs';
import { startRedis } from './setup/redis-server.mjs';
import { atMost } from './setup/results.mjs';
import { median } from './setup/rounds.mjs';

/** For 100 keys, whose heap is small beside what Node compiles meanwhile. A call with 1,000 is measured once. */
const ROUNDS = 7;
const UNITS = ['ms', 'kB of SQL', 'kB of heap'];

/** @type {Record<string, (manager: import('typeorm').EntityManager, rows: { id: number, balance: number }[]) => Promise<unknown>>} */
const WRITES = {
  'one `save()`': (manager, rows) => manager.save('account', rows),
  '`save()` per row, in a transaction': (manager, rows) =>
    manager.transaction(async (inner) => {
      for (const row of rows) await inner.save('account', row);
    }),
  '`update()` per row, in a transaction': (manager, rows) =>
    manager.transaction(async (inner) => {
      for (const { id, balance } of rows) await inner.update('account', { id }, { balance });
    }),
  '`save()` per row, each committed': async (manager, rows) => {
    for (const row of rows) await manager.save('account', row);
  },
};

export async function measure() {
  const postgres = await startPostgres();
  if (!postgres) return [];
  const redis = await startRedis();
  const [app] = await startContenders(import.meta.url, ['many keys'], postgres.url, redis.port);
  const rows = [];
  for (const write of Object.keys(WRITES)) {
    await app.call('run', write, 100);
    const large = await app.call('run', write, 1_000);
    const rounds = [];
    while (rounds.length < ROUNDS) rounds.push(await app.call('run', write, 100));
    for (const [i, unit] of UNITS.entries()) {
      const [few, many] = [median(rounds.map((round) => round[i])), large[i]];
      rows.push([write, unit, Math.round(few), Math.round(many), many / few]);
    }
  }
  await stop(app, redis, postgres);
  return [
    {
      title: 'One call with many keys',
      head: ['write', 'cost', '100 keys', '1,000 keys', 'ratio'],
      rows,
      aims: [
        atMost(
          15,
          Math.max(...rows.map((row) => row.at(-1))),
          'times the cost for 10 times the keys, at worst',
        ),
        {
          ...atMost(
            11,
            Math.max(...rows.filter(([, unit]) => unit === 'kB of SQL').map((row) => row.at(-1))),
            'times the SQL for 10 times the keys, at worst',
          ),
          isCount: true,
        },
      ],
    },
  ];
}

/** @param {string} _name @param {string} url @param {number} redisPort */
export async function contender(_name, url, redisPort) {
  const columns = {
    id: { type: 'int', primary: true },
    balance: { type: 'int' },
    lockToken: lockTokenColumn('account:<id>'),
  };
  const entities = [new EntitySchema({ name: 'account', columns })];
  const dataSource = await new DataSource({
    type: 'postgres',
    url,
    entities,
    synchronize: true,
  }).initialize();
  await createLockTables(dataSource);
  await dataSource.query('INSERT INTO account (id, balance) SELECT generate_series(1, 1000), 0');
  const locks = new LockService({
    stores: { default: redisStore({ url: `redis://127.0.0.1:${redisPort}` }) },
  });
  guardDataSource(dataSource, locks);
  let sqlBytes = 0;
  dataSource.subscribers.push({ beforeQuery: ({ query }) => void (sqlBytes += query.length) });

  return {
    /** @param {string} write @param {number} count @returns {Promise<number[]>} in `UNITS`. The heap is what the end of the call frees. */
    async run(write, count) {
      const keys = Array.from({ length: count }, (_, i) => `account:${i + 1}`);
      sqlBytes = 0;
      let startMs = performance.now();
      const heapBytes = await locks.withLock(keys, async () => {
        const rows = await dataSource.manager.find('account', { order: { id: 'ASC' }, take: count });
        for (const row of rows) row.balance += 1;
        await WRITES[write](dataSource.manager, rows);
        const pausedMs = performance.now();
        const bytes = liveHeapBytes();
        startMs += performance.now() - pausedMs;
        return bytes;
      });
      const elapsedMs = performance.now() - startMs;
      await dataSource.manager.findOneBy('account', { id: 1 }); // the guard remembers its last read, with the leases
      return [elapsedMs, sqlBytes / 1_000, (heapBytes - liveHeapBytes()) / 1_000];
    },
  };
}

/** @returns {number} */
function liveHeapBytes() {
  globalThis.gc();
  return process.memoryUsage().heapUsed;
}
