// The whole payment: @Idempotent, @Locked, findOne() and save(), beside an unprotected one and two hand-made ones.
import { join } from 'node:path';
import { isDeepStrictEqual } from 'node:util';

import { DataSource } from 'typeorm';

import { CONTENDERS, isBatchedByHand, LOOPBACK, NETWORK } from './payment/cells.mjs';
import { DATABASES } from './payment/databases.mjs';
import { CPUS, startContenders, startProcess, stop } from './setup/processes.mjs';
import { startRedis } from './setup/redis-server.mjs';
import { atMost } from './setup/results.mjs';
import { interleaveSlices, median, ratioOf } from './setup/rounds.mjs';

/** @typedef {{ name: string, call: (name: string, ...args: unknown[]) => Promise<unknown> }} Contender */
/** @typedef {{ rate: number, cpuMs: number, commits: number, connections: number }} Round */
/** @typedef {import('./payment/cells.mjs').Cell} Cell */
/** @typedef {import('./setup/results.mjs').Result} Result */
/** @typedef {import('./setup/rounds.mjs').Effort} Effort */

/** Node optimizes code by the number of calls, so the warm-up is a count. A time limit keeps the run short on a slow machine. */
const WARM_UP_PAYMENTS = 12_000;
/** Over those of an unprotected payment, on PostgreSQL. */
const MOST_ADDED_ROUND_TRIPS = 0;
const HEAD = [
  'Latency',
  'In flight',
  'Payment',
  'Payments/s',
  '× hand-made',
  'CPU, ms',
  'Commits',
  'Connections',
];

const databaseOf = (name) => `pay_${name.replaceAll('-', '_')}`;

/** @param {Effort & { payments: import('./payment/cells.mjs').Selection }} settings @returns {Promise<Result[]>} */
export async function measure({ payments, ...effort }) {
  const results = [];
  for (const type of payments.databases) {
    const servers = await startServers(type);
    const names = payments.names.filter((name) => type === 'postgres' || !isBatchedByHand(name));
    let contenders = [];
    try {
      contenders = await startContenders(join(import.meta.dirname, 'payment/application.mjs'), names);
      for (const contender of contenders) await createTables(servers, contender);
      results.push(await throughput(servers, contenders, payments.cells, effort));
      results.push(await counts(servers, contenders));
    } finally {
      await stop(...contenders, servers);
    }
  }
  return results;
}

/** @typedef {Awaited<ReturnType<typeof startServers>>} Servers */
/** @param {'postgres' | 'mariadb'} type */
async function startServers(type) {
  const { title, start, commits, connections } = DATABASES[type];
  const [database, redis] = await Promise.all([start(), startRedis()]);
  const admin = await new DataSource({ type, url: database.url }).initialize();
  const network = await startProcess(
    CPUS?.server ?? null,
    join(import.meta.dirname, 'payment/network.mjs'),
    'network',
  );
  const { protocol, username, port } = new URL(database.url);
  const direct = [Number(port), redis.port];
  const proxied = await Promise.all(direct.map((target) => network.call('proxy', target)));
  const count = async (...query) => Number((await admin.query(...query))[0].n);
  return {
    type,
    title,
    network,
    create: (name) => admin.query(`CREATE DATABASE ${databaseOf(name)}`),
    urlsOf(name, isProxied) {
      const [databasePort, redisPort] = isProxied ? proxied : direct;
      return {
        database: `${protocol}//${username}@127.0.0.1:${databasePort}/${databaseOf(name)}`,
        redis: `redis://127.0.0.1:${redisPort}`,
      };
    },
    commits: () => count(commits),
    // One connection creates and verifies the invoices.
    connections: async (name) => (await count(connections, [databaseOf(name)])) - 1,
    stop: () => admin.destroy().then(() => stop(network, redis, database)),
  };
}

/** @param {Servers} servers @param {Contender} contender @returns {Promise<void>} */
async function createTables(servers, { name, call }) {
  await servers.create(name);
  await call('createTables', servers.type, servers.urlsOf(name, false).database);
}

/** @param {Servers} servers @param {Contender[]} contenders @param {Cell[]} cells @param {Effort} effort @returns {Promise<Result>} */
async function throughput(servers, contenders, cells, effort) {
  const result = {
    title: `The whole payment on ${servers.title}`,
    head: HEAD,
    rows: [],
    headlines: {},
    chart: [],
  };
  for (const cell of cells) {
    const { latencyMs, inFlight } = cell;
    await servers.network.call('delay', latencyMs);
    // Each cell has a new application object, which undoes only a part of the warm-up.
    const warmUpMs = effort.warmUpMs * (cell === cells[0] ? 8 : 0.5);
    for (const one of contenders)
      await connectAndWarmUp(one, servers.urlsOf(one.name, latencyMs > 0), warmUpMs);
    const roundMs = effort.roundMs * (latencyMs > 0 ? 0.5 : 1); // timers set the pace then, not the CPU
    const measureOnce = (contender, forMs) => measureSlice(servers, contender, inFlight, forMs);
    const byName = await interleaveSlices(contenders, { ...effort, roundMs, warmUpMs: 0 }, measureOnce);
    for (const { call } of contenders) await call('verifyAndDisconnect');

    const all = (name, figure) => byName[name].map((round) => round[figure]);
    const ratio = (name, baseline = 'hand-made') =>
      byName[name] && byName[baseline] && ratioOf(all(name, 'rate'), all(baseline, 'rate'));
    for (const { name } of contenders) {
      const [rate, cpuMs, commits] = ['rate', 'cpuMs', 'commits'].map((figure) => median(all(name, figure)));
      const connections = inFlight > 1 ? Math.ceil(Math.max(...all(name, 'connections'))) : ''; // the warm-up has filled the pools
      result.rows.push([
        `${latencyMs} ms`,
        inFlight,
        CONTENDERS[name],
        rate,
        ratio(name),
        cpuMs,
        commits,
        connections,
      ]);
    }
    const headlines = servers.type === 'postgres' && headlinesOf(cell, ratio);
    if (!headlines) continue;
    for (const [id, figure] of Object.entries(headlines)) if (figure) result.headlines[id] = figure;
    result.chart.push({
      title: `${latencyMs > 0 ? `${latencyMs} ms latency` : 'Loopback'}, ${inFlight} in flight`,
      bars: contenders.map(({ name }) => [CONTENDERS[name], ratio(name)]),
    });
  }
  return result;
}

/** Undefined for a cell that is not in the summary. @param {Cell} cell @param {Function} ratio @returns {Result['headlines']} */
function headlinesOf(cell, ratio) {
  if (isDeepStrictEqual(cell, NETWORK)) return { 'payments-latency': ratio('redis') };
  if (!isDeepStrictEqual(cell, LOOPBACK)) return undefined;
  return {
    'payments-redis': ratio('redis'),
    'payments-sql': ratio('sql'),
    'payments-update': ratio('redis', 'hand-made-update'),
  };
}

/** @param {Contender} contender @param {object} urls @param {number} longestMs @returns {Promise<void>} */
async function connectAndWarmUp({ call }, urls, longestMs) {
  await call('connect', urls);
  const endsAtMs = performance.now() + longestMs;
  const stepMs = Math.min(longestMs, 500);
  for (let paid = 0; paid < WARM_UP_PAYMENTS && performance.now() < endsAtMs;) {
    await call('createInvoices', stepMs);
    paid += (await call('round', LOOPBACK.inFlight, stepMs)).count;
  }
}

/** @param {Servers} servers @param {Contender} contender @param {number} inFlight @param {number} forMs @returns {Promise<Round>} */
async function measureSlice(servers, { name, call }, inFlight, forMs) {
  await call('createInvoices', forMs);
  await call('round', inFlight, forMs / 20); // reopens the connections that a pool has closed while the others ran
  const before = await servers.commits();
  const { rate, cpuMs, count } = await call('round', inFlight, forMs);
  const commits = ((await servers.commits()) - before) / count;
  return { rate, cpuMs, commits, connections: await servers.connections(name) };
}

/** @param {Servers} servers @param {Contender[]} contenders @returns {Promise<Result>} */
async function counts(servers, contenders) {
  const byName = {};
  for (const contender of contenders) {
    await contender.call('connect', servers.urlsOf(contender.name, true));
    byName[contender.name] = await countOne(servers.network, contender);
    await contender.call('verifyAndDisconnect');
  }
  const isPostgres = servers.type === 'postgres';
  const result = {
    title: `Counts of one payment on ${servers.title}`,
    head: ['Payment', 'Round trips', 'Promises', ...(isPostgres ? ['SQL statements'] : [])],
    rows: Object.entries(byName).map(([name, { roundTrips, promises, statements }]) => [
      CONTENDERS[name],
      roundTrips,
      promises,
      ...(isPostgres ? [statements] : []),
    ]),
  };
  if (!isPostgres) return result;
  const { redis, unprotected, 'hand-made': handMade } = byName;
  result.headlines = redis && {
    statements: { figure: redis.statements },
    promises: { figure: redis.promises / handMade.promises },
  };
  result.aims = ['redis', 'sql']
    .filter((name) => unprotected && byName[name])
    .map((name) => {
      const added = byName[name].roundTrips - unprotected.roundTrips;
      return {
        ...atMost(MOST_ADDED_ROUND_TRIPS, added, `Added round trips, ${CONTENDERS[name]}`),
        isCount: true,
      };
    });
  return result;
}

/** @param {Contender} network @param {Contender} contender @returns {Promise<{ roundTrips: number, promises: number, statements: number }>} */
async function countOne(network, { call }) {
  await network.call('delay', 5); // long enough for concurrent requests to overlap
  const roundTrips = [];
  for (let i = 0; i < 7; i += 1) {
    const before = await network.call('roundTrips');
    await call('pay');
    roundTrips.push((await network.call('roundTrips')) - before);
  }
  await network.call('delay', 0);
  return { roundTrips: median(roundTrips), ...(await call('counts')) };
}
