// Whether the search for stopped calls costs Redis the same however many finished records it has, and how soon a replica
// lists a call that another has logged.
import { Module } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { Redis } from 'ioredis';
import { Registry } from 'prom-client';

import { load } from './setup/measured-build.mjs';
import { CPUS, startProcess } from './setup/processes.mjs';
import { startRedis } from './setup/redis-server.mjs';
import { interleave, mean } from './setup/rounds.mjs';

const { DistributedLockModule, IdempotencyService } = load('nestjs-distributed-lock');
const { LockMetricsModule } = load('nestjs-distributed-lock/metrics');

const STOPPED_CALLS = 10;
const ID_LENGTH = 43;
const COPIES_PER_SCRIPT = 20_000;
/** Copies the record in KEYS. ARGV: the prefix, the first number and the last. */
const COPY_RECORD = `
  local record = redis.call('DUMP', KEYS[1])
  for n = ARGV[2], ARGV[3] do redis.call('RESTORE', ARGV[1] .. string.format('%0${ID_LENGTH}d', n), 86400000, record) end
`;

/** @param {import('./setup/rounds.mjs').Effort} effort @returns {Promise<import('./setup/results.mjs').Result[]>} */
export async function measure(effort) {
  await using opened = new AsyncDisposableStack();
  const stores = [];
  for (const records of effort.finishedRecords) {
    const server = await startRedis();
    opened.defer(server.stop);
    const replicas = await startProcess(CPUS?.client ?? null, import.meta.url, server.url);
    opened.defer(replicas.stop);
    const { call } = replicas;
    await call('fill', records);
    const [scanMs, delayMs] = [await call('scan'), await call('stopCalls')];
    stores.push({ name: records.toLocaleString('en'), call, scanMs, delayMs });
  }
  const costsOf = async (action) => {
    const samples = await interleave(stores, effort, ({ call }, forMs) => call('repeat', action, forMs));
    return stores.map(({ name }) => mean(samples[name]));
  };
  const [lists, scrapes] = [await costsOf('list'), await costsOf('scrape')];
  const rowOf = (label, figures, field, hasRatio = true) => {
    const [few, many] = figures.map((figure) => figure[field]);
    return [label, few.toFixed(0), many.toFixed(0), hasRatio ? (many / few).toFixed(2) : ''];
  };
  const rows = [
    rowOf('Commands of a list', lists, 'commands'),
    rowOf('CPU in Redis for a list, µs', lists, 'cpuUs'),
    rowOf('Commands of an idle scrape', scrapes, 'commands'),
    rowOf('CPU in Redis for an idle scrape, µs', scrapes, 'cpuUs'),
    rowOf("From another replica's log line to the list, longest, ms", stores, 'delayMs', false),
    rowOf('The first scan, ms', stores, 'scanMs', false),
  ];
  const head = ['Measure', ...stores.map(({ name }) => `${name} records`), 'Ratio'];
  return [{ title: `The search for ${STOPPED_CALLS} stopped calls`, head, rows }];
}

/** Two replicas: calls stop on one, and the other lists them. @param {string} url */
export async function contender(url) {
  const admin = new Redis(url);
  const registry = new Registry();
  let logged = Promise.withResolvers();
  // Nest has one logger for the whole process.
  const onError = (line) => (String(line).includes('CALL_STOPPED') ? logged.resolve() : console.error(line));
  const worker = await boot(url, onError);
  const watcher = await boot(url, onError, LockMetricsModule.forRoot({ registry }));

  const actions = {
    list: async () => (await watcher.unfinished()).length,
    scrape: async () => Number(/^idempotency_unfinished_calls\S* (\d+)/m.exec(await registry.metrics())?.[1]),
  };

  /** The commands include those inside scripts. */
  async function usage() {
    const info = await admin.info('cpu', 'commandstats');
    const sumOf = (pattern) => info.matchAll(pattern).reduce((sum, [, figure]) => sum + Number(figure), 0);
    return { commands: sumOf(/:calls=(\d+)/g), cpuUs: sumOf(/^used_cpu_(?:sys|user):([\d.]+)/gm) * 1e6 };
  }

  return {
    async fill(records) {
      await watcher.unfinished(); // After this scan, no replica begins another by itself while Redis is filled.
      const before = new Set(await admin.keys('*'));
      await worker.runOnce('paid:1', {}, () => ({ id: 'ch_1', cents: 100 }));
      const isRecord = (key) => !before.has(key) && key.length === 'idempotency:'.length + ID_LENGTH;
      const record = (await admin.keys('idempotency:*')).find(isRecord);
      for (let first = 1; first < records; first += COPIES_PER_SCRIPT) {
        const last = Math.min(first + COPIES_PER_SCRIPT, records) - 1;
        await admin.eval(COPY_RECORD, 1, record, 'idempotency:', first, last);
      }
    },

    async scan() {
      await admin.del('idempotency:open:scan');
      const startedAtMs = performance.now();
      await watcher.unfinished();
      return performance.now() - startedAtMs;
    },

    /** Returns the longest time from a log line to the scrape that counts its call. */
    async stopCalls() {
      const delays = [];
      for (let count = 1; count <= STOPPED_CALLS; count += 1) {
        logged = Promise.withResolvers();
        const unknown = Object.assign(new Error('The provider did not answer'), { outcome: 'unknown' });
        void worker.runOnce(`stopped:${count}`, {}, () => Promise.reject(unknown)).catch(() => undefined);
        await logged.promise;
        const loggedAtMs = performance.now();
        while ((await actions.scrape()) < count || (await actions.list()) < count)
          if (performance.now() - loggedAtMs > 60_000) throw new Error('A stopped call is not listed.');
        delays.push(performance.now() - loggedAtMs);
      }
      return Math.max(...delays);
    },

    async repeat(action, forMs) {
      const before = await usage();
      let count = 0;
      for (const endMs = performance.now() + forMs; performance.now() < endMs; count += 1) {
        const found = await actions[action]();
        if (found !== STOPPED_CALLS)
          throw new Error(`A ${action} has found ${found} of ${STOPPED_CALLS} calls.`);
      }
      const after = await usage();
      return {
        commands: (after.commands - before.commands) / count,
        cpuUs: (after.cpuUs - before.cpuUs) / count,
      };
    },
  };
}

/** @param {string} store @param {(line: unknown) => unknown} onError @param {object[]} imports */
async function boot(store, onError, ...imports) {
  class App {}
  Module({ imports: [DistributedLockModule.forRoot({ store, namespace: 'bench' }), ...imports] })(App);
  const logger = { log: () => undefined, warn: () => undefined, error: onError };
  const app = await NestFactory.createApplicationContext(App, { logger, abortOnError: false });
  return app.get(IdempotencyService);
}
