// Measures the README's `book()` on different loans, on loopback and over a delayed network. The baseline is the stack
// that it replaces: node-idempotency, redis-semaphore and TypeORM.
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';

import pg from 'pg';

import { CLIENTS, PINGS_MS, ROWS } from './book/cases.mjs';
import { deploy } from './book/deployment.mjs';
import { startPostgres } from './setup/postgres-server.mjs';
import { CPUS, setPinned, startProcess, stop } from './setup/processes.mjs';
import { startRedis } from './setup/redis-server.mjs';
import { figureOf, interleave, median, warmUp } from './setup/rounds.mjs';

/** @typedef {import('./book/deployment.mjs').Deployment} Deployment */
/** @typedef {import('./book/deployment.mjs').Sample} Sample */
/** @typedef {import('./setup/results.mjs').Cell} Cell */
/** @typedef {import('./setup/results.mjs').Result} Result */
/** @typedef {import('./setup/rounds.mjs').Effort} Effort */

/** In the order of the columns. */
const CONTENDERS = ['hand_made', 'library', 'unfenced'];
const HEAD = ['Measure', 'Ping', 'Hand-made', 'This library', 'Ratio', 'Without the fence', 'Its ratio'];
/** They multiply the requests of the warm-up, at the start and after the restart behind the proxy. */
const WARM_UP_FACTORS = { start: 0.2, restart: 0.025 };
/** Under the full load, cold code and new connections can exceed a store's timeout. */
const WARM_UP_CLIENTS = 16;
/** One client needs only this share of a round for its median. */
const LATENCY_SHARE = 0.25;
const PING_SAMPLES = 51;
const CALIBRATION_STEPS = 4;
/** The delay is far above the CPU time of a request, so that concurrent round trips always overlap. */
const COUNTING = { delayMs: 20, requests: 3 };

/** @param {Effort} effort @returns {Promise<Result[]>} */
export async function measure(effort) {
  const servers = {};
  /** @type {Deployment[]} */
  const deployments = [];
  try {
    servers.network = await startProcess(
      CPUS?.server ?? null,
      join(import.meta.dirname, 'book/network.mjs'),
      'network',
    );
    servers.redis = await startRedis();
    servers.postgres = await startPostgres();
    for (const name of CONTENDERS) deployments.push(await deploy(name, servers));
    const result = await compare(deployments, servers, effort);
    for (const { verify } of deployments) await verify();
    return [result];
  } finally {
    await stop(...deployments, ...Object.values(servers));
  }
}

/** @param {Deployment[]} deployments @param {{ postgres: object, network: object }} servers @param {Effort} effort @returns {Promise<Result>} */
async function compare(deployments, { postgres, network }, { rounds, roundMs, warmUpRequests }) {
  const runRounds = (clients, forMs) =>
    interleave(deployments, { rounds, roundMs: forMs, slices: 1 }, ({ run }) => run(clients, forMs));
  const latencyRow = async (pingMs, url) => {
    const samples = await runRounds(1, roundMs * LATENCY_SHARE);
    return rowOf(ROWS.latency(pingMs), mediansOf(samples, 'latencyMs'), 1, await pingMsOf(url));
  };

  const requests = Math.ceil(warmUpRequests * WARM_UP_FACTORS.start);
  await warmUpOnBothCpus(deployments, requests);
  const loaded = await runRounds(CLIENTS, roundMs);
  const latencyRows = [await latencyRow(0, postgres.url)];

  for (const { moveBehindProxy } of deployments) await moveBehindProxy();
  await warmUpOnBothCpus(deployments, Math.ceil(warmUpRequests * WARM_UP_FACTORS.restart));
  const proxiedUrl = await network.call('forward', postgres.url);
  for (const pingMs of PINGS_MS) {
    await calibrate(network, proxiedUrl, pingMs);
    latencyRows.push(await latencyRow(pingMs, proxiedUrl));
  }
  const roundTrips = [];
  for (const deployment of deployments) roundTrips.push(await countRoundTrips(deployment, network));

  const rates = mediansOf(loaded, 'rate');
  return {
    block: 'book',
    title: '`book()` on different loans',
    method:
      `a warm-up of ${requests.toLocaleString('en')} requests per contender, and ${rounds} rounds of ${roundMs} ms, ` +
      `or of ${roundMs * LATENCY_SHARE} ms for a latency`,
    rates,
    head: HEAD,
    rows: [
      rowOf(ROWS.roundTrips, roundTrips, 0),
      ...latencyRows,
      rowOf(ROWS.cpu, mediansOf(loaded, 'cpuMs'), 2),
      rowOf(ROWS.rate, rates, 0),
    ],
  };
}

/** @param {Deployment[]} deployments @param {number} requests @returns {Promise<void>} */
async function warmUpOnBothCpus(deployments, requests) {
  for (const { pid } of deployments) setPinned(pid, false);
  await warmUp(deployments, requests, ({ send }, count) => send(WARM_UP_CLIENTS, count));
  for (const { pid } of deployments) setPinned(pid, true);
}

/** The round trips that one response waits for. @param {Deployment} deployment @param {object} network @returns {Promise<number>} */
async function countRoundTrips({ send }, network) {
  await network.call('setDelay', COUNTING.delayMs);
  const counts = [];
  while (counts.length < COUNTING.requests) {
    await sleep(2 * COUNTING.delayMs); // work that follows the previous response must not count
    const before = await network.call('sequentialRoundTrips');
    await send(1, 1);
    counts.push((await network.call('sequentialRoundTrips')) - before);
  }
  return median(counts);
}

/**
 * Sets the delay at which a whole round trip takes `pingMs`. The proxy and the server need part of that time.
 *
 * @param {object} network
 * @param {string} url of PostgreSQL, through the proxy
 * @param {number} pingMs
 * @returns {Promise<void>}
 */
async function calibrate(network, url, pingMs) {
  let delayMs = pingMs;
  await network.call('setDelay', delayMs);
  for (let step = 0; step < CALIBRATION_STEPS; step += 1) {
    delayMs = Math.max(0, delayMs + pingMs - (await pingMsOf(url)));
    await network.call('setDelay', delayMs);
  }
}

/** @param {string} url of PostgreSQL @returns {Promise<number>} */
async function pingMsOf(url) {
  const client = new pg.Client(url);
  await client.connect();
  const timesMs = [];
  while (timesMs.length < PING_SAMPLES) {
    const startMs = performance.now();
    await client.query('SELECT 1');
    timesMs.push(performance.now() - startMs);
  }
  await client.end();
  return median(timesMs);
}

/** @param {Record<string, Sample[]>} samples @param {keyof Sample} field @returns {number[]} one for each contender */
function mediansOf(samples, field) {
  return CONTENDERS.map((name) => median(samples[name].map((sample) => sample[field])));
}

/** @param {string} label @param {number[]} values @param {number} digits @param {number} [pingMs] @returns {Cell[]} */
function rowOf(label, [baseline, ...others], digits, pingMs) {
  const cells = others.flatMap((value) => [value.toFixed(digits), figureOf([value / baseline])]);
  return [label, pingMs?.toFixed(1) ?? '', baseline.toFixed(digits), ...cells];
}
