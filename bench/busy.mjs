// Measures the README's `book()` on two replicas while all clients pay the same loan, beside three other locks.
import { CONTENDERS, labelOf, LOADS } from './busy/cases.mjs';
import { deploy } from './busy/deployment.mjs';
import { startPostgres } from './setup/postgres-server.mjs';
import { stop } from './setup/processes.mjs';
import { startRedis } from './setup/redis-server.mjs';
import { figureOf, median, quantile } from './setup/rounds.mjs';

/** @typedef {import('./busy/deployment.mjs').Deployment} Deployment */
/** @typedef {import('./setup/results.mjs').Cell} Cell */

const HEAD = [
  'Contender and load',
  'Payments/s',
  'Median, ms',
  'p99, ms',
  'Timeouts',
  'Gap, ms',
  'Other keys, ms',
];

/** @param {import('./setup/rounds.mjs').Effort} effort @returns {Promise<import('./setup/results.mjs').Result[]>} */
export async function measure({ busyWarmUpRequests, busyShare }) {
  const servers = {};
  /** @type {Deployment[]} */
  const deployments = [];
  try {
    servers.redis = await startRedis();
    servers.postgres = await startPostgres();
    for (const name of Object.keys(CONTENDERS)) deployments.push(await deploy(name, servers));
    await Promise.all(deployments.map(({ warmUp }) => warmUp(busyWarmUpRequests)));
    const rows = [];
    for (const load of LOADS) {
      for (const { name, run } of deployments)
        rows.push([labelOf(name, load), ...cellsOf(await run({ ...load, forMs: load.forMs * busyShare }))]);
    }
    for (const { verify } of deployments) await verify();
    const method = `a warm-up of ${busyWarmUpRequests.toLocaleString('en')} requests per contender`;
    const rates = rows.map(([, rate]) => rate.figure);
    return [{ block: 'busy', title: 'A busy key', method, head: HEAD, rows, rates }];
  } finally {
    await stop(...deployments, ...Object.values(servers));
  }
}

/** @param {import('./busy/deployment.mjs').Sample} sample @returns {Cell[]} */
function cellsOf({ rate, gapMs, busy, others }) {
  const latenciesMs = busy.map(({ ms }) => ms);
  return [
    figureOf([rate]),
    Math.round(median(latenciesMs)),
    figureOf([quantile(latenciesMs, 0.99)]),
    busy.filter(({ isBooked }) => !isBooked).length,
    gapMs.toFixed(1),
    Math.round(median(others.map(({ ms }) => ms))),
  ];
}
