// What the guard adds to a write of many rows, at two sizes. Each contender has a new process, for its peak memory.
import { LockService, memoryStore } from 'nestjs-distributed-lock';
import {
  createLockTables,
  FencedBy,
  guardDataSource,
  LockTokenColumn,
} from 'nestjs-distributed-lock/typeorm';
import { Column, DataSource, Entity, PrimaryColumn } from 'typeorm';

import { startPostgres } from './setup/postgres-server.mjs';
import {
  cpuMsOf,
  CPUS,
  limitMemory,
  resetPeakMemory,
  peakMemoryOf,
  startProcess,
} from './setup/processes.mjs';
import { README_OPTIONS } from './setup/readme-options.mjs';
import { figureOf } from './setup/rounds.mjs';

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

/** @param {import('./setup/rounds.mjs').Effort} effort @returns {Promise<import('./setup/results.mjs').Result[]>} */
export async function measure({ bulkRows }) {
  const [rows, rates] = [[], []];
  const server = await startPostgres();
  try {
    limitMemory(server.pid, MOST_BYTES);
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
  } finally {
    await server.stop();
  }
  const ratios = ['CPU ratio', 'With a quarter of the rows'];
  const head = ['Write', 'Rows', 'Time, ms', 'Node, MB', 'Server, MB', ...ratios];
  return [{ block: 'bulk', title: 'Bulk writes, fenced / plain', head, rows, rates }];
}

async function run(contenderName, { url, pid }, name, sizes) {
  const child = await startProcess(CPUS?.client ?? null, import.meta.url, contenderName, url, name);
  try {
    const results = [];
    for (const size of [Math.min(WARM_UP_ROWS, ...sizes), ...sizes]) {
      await child.call('prepare', size);
      resetPeakMemory(pid);
      const serverCpuMs = cpuMsOf(pid);
      const { cpuMs, ...others } = await child.call('write');
      results.push({
        ...others,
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
  const locks = new LockService({ stores: { default: memoryStore() }, strict: README_OPTIONS.strict });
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
