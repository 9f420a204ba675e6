// What the library costs code that takes no lock: Node's CPU time per operation, against the same application without the library.
import 'reflect-metadata';

import { NestFactory } from '@nestjs/core';
import { DataSource, EntitySchema } from 'typeorm';

import { startPostgres } from './setup/postgres-server.mjs';
import { startContenders, stop } from './setup/processes.mjs';
import { startRedis } from './setup/redis-server.mjs';
import { figureOf, interleave, median, runRound, warmUp, warmUpText } from './setup/rounds.mjs';

const OPERATIONS = {
  'unfenced-save': 'Unfenced read and `save()`',
  'fenced-read': 'Fenced read',
};
const IN_FLIGHT = 32;
const ROWS = 10_000;

/** @param {import('./setup/rounds.mjs').Effort} effort @returns {Promise<import('./setup/results.mjs').Result[]>} */
export async function measure(effort) {
  const [postgres, redis] = await Promise.all([startPostgres(), startRedis()]);
  const head = ['Operation', 'Unguarded, ms', 'Guarded, ms', 'Ratio', 'Warm-up'];
  const method = `${effort.rounds} rounds of ${effort.roundMs} ms`;
  const result = { block: 'no-locks', title: 'Code that takes no lock', method, head, rows: [] };
  let contenders = [];
  try {
    contenders = await startContenders(import.meta.filename, ['plain', 'guarded'], postgres.url, redis.port);
    for (const [id, label] of Object.entries(OPERATIONS)) {
      const run = ({ call }, forMs) => call('run', id, forMs);
      const warmUps = await warmUp(contenders, { ...effort, warmUpMs: effort.warmUpMs / 2 }, run);
      const samples = await interleave(contenders, effort, run);
      const [plain, guarded] = contenders.map(({ name }) =>
        median(samples[name].map(({ nodeMs }) => nodeMs)).toFixed(3),
      );
      const isWarm = warmUps.plain.isWarm && warmUps.guarded.isWarm;
      result.rows.push([
        label,
        plain,
        guarded,
        figureOf([guarded / plain]),
        warmUpText({ ...warmUps.guarded, isWarm }),
      ]);
    }
    for (const { call } of contenders) await call('verify');
  } finally {
    await stop(...contenders, redis, postgres);
  }
  return [result];
}

/** @param {'plain' | 'guarded'} kind @param {string} url @param {number} redisPort */
export async function contender(kind, url, redisPort) {
  // Import the library only for the `guarded` variant, so that the baseline is measured without it.
  const library = kind === 'guarded' && {
    ...(await import('nestjs-distributed-lock')),
    ...(await import('nestjs-distributed-lock/typeorm')),
  };
  const columns = { id: { type: 'int', primary: true }, saves: { type: 'int', default: 0 } };
  const token = library && { lockToken: library.lockTokenColumn('invoice:<id>') };
  const entities = [
    new EntitySchema({ name: `${kind}_note`, columns }),
    new EntitySchema({ name: `${kind}_invoice`, columns: { ...columns, ...token } }),
  ];
  const database = await new DataSource({ type: 'postgres', url, entities, synchronize: true }).initialize();
  const [notes, invoices] = entities.map((entity) => database.getRepository(entity));
  for (const { metadata } of [notes, invoices])
    await database.query(`INSERT INTO ${metadata.tableName} (id) SELECT generate_series(0, ${ROWS - 1})`);

  const store = `redis://127.0.0.1:${redisPort}`;
  const imports = library
    ? [library.DistributedLockModule.forRoot({ store, namespace: 'billing', strict: '1.0' })]
    : [];
  const root = { module: class Application {}, imports };
  const app = await NestFactory.createApplicationContext(root, { logger: ['error'] });
  if (library) {
    await library.createLockTables(database);
    library.guardDataSource(database, app.get(library.LockService));
  }

  let [saves, reads] = [0, 0];
  const operations = {
    async 'unfenced-save'() {
      const note = await notes.findOneByOrFail({ id: saves++ % ROWS });
      note.saves += 1;
      await notes.save(note);
    },
    'fenced-read': () => invoices.findOneByOrFail({ id: reads++ % ROWS }),
  };
  return {
    /** @param {keyof typeof OPERATIONS} id @param {number} forMs */
    run: (id, forMs) => runRound(operations[id], IN_FLIGHT, forMs),
    async verify() {
      const stored = await notes.sum('saves');
      if (stored !== saves) throw new Error(`${stored} of ${saves} saves were stored.`);
    },
  };
}
