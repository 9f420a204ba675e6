// What the second key costs on MySQL, where each id of a fenced child takes one if it has a capital letter.
import { DataSource, EntitySchema } from 'typeorm';

import { load } from './setup/measured-build.mjs';
import { startMySql } from './setup/mysql-server.mjs';
import { CPUS, startProcess } from './setup/processes.mjs';
import { startRedis } from './setup/redis-server.mjs';

const { LockService, lockKey } = load('nestjs-distributed-lock');
const { redisStore } = load('nestjs-distributed-lock/redis');
const { createLockTables, guardDataSource, lockTokenColumn } = load('nestjs-distributed-lock/typeorm');

const PREFIXES = ['save', 'SAVE'];

/** @param {import('./setup/rounds.mjs').Effort} effort @returns {Promise<import('./setup/results.mjs').Result[]>} */
export async function measure({ rounds, roundMs }) {
  const [redis, database] = await Promise.all([startRedis(), startMySql()]);
  try {
    const child = await startProcess(CPUS?.client ?? null, import.meta.url, redis.url, database.url);
    const sums = PREFIXES.map(() => ({ calls: 0, ms: 0, cpuMs: 0, statements: 0 }));
    // The first round only warms up.
    for (let round = 0; round <= rounds; round += 1)
      for (const [index, prefix] of PREFIXES.entries()) {
        const taken = await child.call('redeemFor', prefix, roundMs * 3);
        if (round > 0) for (const name of Object.keys(taken)) sums[index][name] += taken[name];
      }
    child.stop();
    const rowOf = (label, field) => {
      const [one, two] = sums.map((sum) => sum[field] / sum.calls);
      return [label, ...[one, two, two / one].map((figure) => figure.toFixed(2))];
    };
    const rows = [
      rowOf('Time, ms', 'ms'),
      rowOf('CPU in Node, ms', 'cpuMs'),
      rowOf('SQL statements', 'statements'),
    ];
    return [
      {
        title: 'A locked insert of a child row',
        head: ['Per call', 'One key', 'With a second key', 'Ratio'],
        rows,
      },
    ];
  } finally {
    await Promise.all([redis.stop(), database.stop()]);
  }
}

/** @param {string} store @param {string} url */
export async function contender(store, url) {
  const Redemption = new EntitySchema({
    name: 'redemption',
    columns: {
      id: { type: 'int', primary: true, generated: true },
      code: { type: 'varchar' },
      lockToken: lockTokenColumn('coupon:<code>'),
    },
  });
  const dataSource = await new DataSource({
    type: 'mysql',
    url,
    entities: [Redemption],
    synchronize: true,
  }).initialize();
  await createLockTables(dataSource);
  const locks = new LockService({ stores: { default: redisStore({ url: store }) }, namespace: 'bench' });
  guardDataSource(dataSource, locks);
  const CouponKey = lockKey('coupon:<code>');
  const statements = async () =>
    Number((await dataSource.query("SHOW GLOBAL STATUS LIKE 'Questions'"))[0].Value);
  let coupons = 0;

  return {
    /** Calls follow each other, and each has a coupon of its own. @param {string} prefix @param {number} forMs */
    async redeemFor(prefix, forMs) {
      const [before, cpuBefore, startedAtMs] = [await statements(), process.cpuUsage(), performance.now()];
      let calls = 0;
      for (; performance.now() - startedAtMs < forMs; calls += 1) {
        const code = `${prefix}-${(coupons += 1)}`;
        await locks.withLock(CouponKey({ code }), () => dataSource.manager.insert(Redemption, { code }));
      }
      const [ms, { user, system }] = [performance.now() - startedAtMs, process.cpuUsage(cpuBefore)];
      return { calls, ms, cpuMs: (user + system) / 1_000, statements: (await statements()) - before - 1 };
    },
  };
}
