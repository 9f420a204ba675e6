// What the guard adds to a write of many rows, at two sizes. Each contender has a new process, for its peak memory.
// As `bulk@1.2`, it compares the fenced `insert()` with that of a release.
import { Column, DataSource, Entity, PrimaryColumn } from 'typeorm';

import { load, OPTIONS } from './setup/measured-build.mjs';
import { startPostgres } from './setup/postgres-server.mjs';
import {
  cpuMsOf,
  CPUS,
  limitMemory,
  resetPeakMemory,
  peakMemoryOf,
  startProcessWith,
} from './setup/processes.mjs';
import { buildRelease } from './setup/releases.mjs';
import { figureOf } from './setup/rounds.mjs';

const { LockService, memoryStore } = load('nestjs-distributed-lock');
const { createLockTables, FencedBy, guardDataSource, LockTokenColumn } = load(
  'nestjs-distributed-lock/typeorm',
);

/** @typedef {import('./setup/results.mjs').Result} Result */

/** For each process. A write whose memory grows with the square of its rows then fails, and the machine does not. */
const MOST_BYTES = 2 * 2 ** 30;
const WARM_UP_ROWS = 200;

const insert = (manager, Row, rows) => manager.insert(Row, rows);
const save = (manager, Row, rows) => manager.save(Row, rows);

/**
 * `divisor` reduces the rows of a write that sends a statement for each row, and would take most of the run's time.
 */
const WRITES = {
  '`insert()`': { write: insert },
  '`save()`, changed rows': { write: save, exist: true, divisor: 10 },
};

/** @param {import('./setup/rounds.mjs').Effort} effort @param {string} measurement @returns {Promise<Result[]>} */
export async function measure({ bulkRows }, measurement) {
  const [, release] = measurement.split('@');
  const server = await startPostgres();
  try {
    limitMemory(server.pid, MOST_BYTES);
    return [
      await (release ? compareWithRelease(server, bulkRows, release) : compareWithPlain(server, bulkRows)),
    ];
  } finally {
    await server.stop();
  }
}

/** @param {object} server @param {number} bulkRows @returns {Promise<Result>} */
async function compareWithPlain(server, bulkRows) {
  const [rows, rates] = [[], []];
  for (const [name, { divisor = 1 }] of Object.entries(WRITES)) {
    const sizes = [bulkRows / divisor / 4, bulkRows / divisor];
    const [plainSmall, plain] = await run('plain', server, name, sizes);
    const [small, fenced] = await run('fenced', server, name, sizes);
    const both = (figure) => [fenced[figure], plain[figure]].map(Math.round);
    const ratios = [fenced.cpuMs / plain.cpuMs, small.cpuMs / plainSmall.cpuMs].map((ratio) =>
      figureOf([ratio]),
    );
    rates.push(sizes[1] / fenced.ms, sizes[1] / plain.ms);
    rows.push([name, sizes[1], ...['ms', 'nodeMb', 'serverMb'].map(both), ...ratios]);
  }
  const ratios = ['CPU ratio', 'With a quarter of the rows'];
  const head = ['Write', 'Rows', 'Time, ms', 'Node, MB', 'Server, MB', ...ratios];
  return { block: 'bulk', title: 'Bulk writes, fenced / plain', head, rows, rates };
}

/** @param {object} server @param {number} bulkRows @param {string} release @returns {Promise<Result>} */
async function compareWithRelease(server, bulkRows, release) {
  const name = '`insert()`';
  const sizes = [bulkRows / 4, bulkRows];
  const [, earlier] = await run('fenced', server, name, sizes, buildRelease(release));
  const [, own] = await run('fenced', server, name, sizes);
  const rowOf = (label, field) => [
    label,
    figureOf([own[field] / earlier[field]]),
    Math.round(own[field]),
    Math.round(earlier[field]),
  ];
  return {
    title: `The CPU time of ${name} with ${bulkRows.toLocaleString('en')} rows, against ${release}`,
    head: ['CPU of', 'Ratio', 'Checkout, ms', `${release}, ms`],
    rows: [rowOf('Node', 'nodeMs'), rowOf('Node and PostgreSQL', 'cpuMs')],
  };
}

async function run(contenderName, { url, pid }, name, sizes, library) {
  const options = { cpu: CPUS?.client ?? null, env: { BENCH_LIBRARY: library } };
  const child = await startProcessWith(options, import.meta.url, contenderName, url, name);
  try {
    const results = [];
    for (const size of [Math.min(WARM_UP_ROWS, ...sizes), ...sizes]) {
      await child.call('prepare', size);
      resetPeakMemory(pid);
      const serverCpuMs = cpuMsOf(pid);
      const { cpuMs, ...others } = await child.call('write');
      results.push({
        ...others,
        nodeMs: cpuMs,
        cpuMs: cpuMs + cpuMsOf(pid) - serverCpuMs,
        serverMb: peakMemoryOf(pid) / 2 ** 20,
      });
      await child.call('verify');
    }
    return results.slice(1);
  } finally {
    await child.call('close').finally(child.stop);
  }
}

export async function contender(contenderName, url, name) {
  limitMemory(process.pid, MOST_BYTES);
  const { write, exist } = WRITES[name];
  const isFenced = contenderName === 'fenced';
  const Row = entityOf(isFenced && 'order:<orderId>');
  const options = { type: 'postgres', url, entities: [Row], dropSchema: true, synchronize: true };
  const dataSource = await new DataSource(options).initialize();
  const { manager } = dataSource;
  const locks = new LockService({
    stores: { default: memoryStore() },
    ...(OPTIONS.strict && { strict: OPTIONS.strict }),
  });
  await createLockTables(dataSource);
  if (isFenced) guardDataSource(dataSource, locks);
  let orderId = 0;
  let lastId = 0;
  let rows;
  const locked = (work) => (isFenced ? locks.withLock(`order:${orderId}`, { ttlMs: 600_000 }, work) : work());
  return {
    async prepare(size) {
      orderId += 1;
      rows = Array.from({ length: size }, () => ({ id: (lastId += 1), orderId, amount: 2 }));
      if (exist)
        await locked(() =>
          insert(
            manager,
            Row,
            rows.map((row) => ({ ...row, amount: 1 })),
          ),
        );
      globalThis.gc();
    },
    async write() {
      const [startedAtMs, before] = [performance.now(), process.cpuUsage()];
      await locked(() => write(manager, Row, rows));
      const { user, system } = process.cpuUsage(before);
      const nodeMb = process.resourceUsage().maxRSS / 2 ** 10;
      return { ms: performance.now() - startedAtMs, cpuMs: (user + system) / 1_000, nodeMb };
    },
    async verify() {
      const count = await manager.countBy(Row, { orderId, amount: 2 });
      if (count !== rows.length) throw new Error(`${name} wrote ${count} of ${rows.length} rows.`);
    },
    close: () => locks.close(0).then(() => dataSource.destroy()),
  };
}

/** @param {string | false} key the lock of a row, if the entity is fenced */
function entityOf(key) {
  class Row {}
  const columns = { id: PrimaryColumn('int'), orderId: Column('int'), amount: Column('int') };
  if (key) columns.lockToken = LockTokenColumn();
  for (const [property, decorator] of Object.entries(columns)) decorator(Row.prototype, property);
  Entity('line')(Row);
  if (key) FencedBy(key)(Row);
  return Row;
}
