// Compares the CPU time of the README's `book()` under its `strict` set with that under '1.0', which compares no versions.
// Both get the same number of payments, and take turns, so a slow phase of the machine affects both.
import { CLIENTS } from './book/cases.mjs';
import { deploy } from './book/deployment.mjs';
import { startPostgres } from './setup/postgres-server.mjs';
import { stop } from './setup/processes.mjs';
import { startRedis } from './setup/redis-server.mjs';
import { figureOf } from './setup/rounds.mjs';

/** @typedef {import('./book/deployment.mjs').Deployment} Deployment */

const SLICE_PAYMENTS = 200;
/** Under the full load, cold code and new connections can exceed a store's timeout. */
const WARM_UP = { clients: 16, slices: 50 };
const MEASURED_SLICES = 50;

/** @param {import('./setup/rounds.mjs').Effort} effort @returns {Promise<import('./setup/results.mjs').Result[]>} */
export async function measure({ sideBySideShare }) {
  const servers = {};
  /** @type {Deployment[]} */
  const deployments = [];
  try {
    servers.redis = await startRedis();
    servers.postgres = await startPostgres();
    for (const name of ['library', 'older_set']) deployments.push(await deploy(name, servers));
    await takeTurns(deployments, servers, WARM_UP.clients, Math.ceil(WARM_UP.slices * sideBySideShare));
    const [newest, older] = await takeTurns(
      deployments,
      servers,
      CLIENTS,
      Math.ceil(MEASURED_SLICES * sideBySideShare),
    );
    for (const { verify } of deployments) await verify();
    const rowOf = (label, costOf) => [
      label,
      figureOf([costOf(newest) / costOf(older)]),
      Math.round(costOf(newest)),
      Math.round(costOf(older)),
    ];
    const rows = [
      rowOf('Node', ({ node }) => node),
      rowOf('Node and PostgreSQL', ({ node, postgres }) => node + postgres),
    ];
    const head = ['CPU time', 'Ratio', 'Newest set, µs', "'1.0', µs"];
    return [{ title: "`book()` under the newest set, against `'1.0'`", head, rows }];
  } finally {
    await stop(...deployments, ...Object.values(servers));
  }
}

/**
 * @param {Deployment[]} deployments @param {{ postgres: object }} servers @param {number} clients @param {number} slices
 * @returns {Promise<{ node: number, postgres: number }[]>} the microseconds per payment of each
 */
async function takeTurns(deployments, { postgres }, clients, slices) {
  const readNodes = () => Promise.all(deployments.map(({ nodeMs }) => nodeMs()));
  const before = await readNodes();
  const postgresMs = deployments.map(() => 0);
  for (let slice = 0; slice < slices; slice += 1)
    for (const [index, { send }] of deployments.entries()) {
      const startMs = postgres.cpuMs();
      await send(clients, SLICE_PAYMENTS);
      postgresMs[index] += postgres.cpuMs() - startMs;
    }
  const perPayment = (ms) => (ms * 1_000) / (slices * SLICE_PAYMENTS);
  return (await readNodes()).map((nodeMs, index) => ({
    node: perPayment(nodeMs - before[index]),
    postgres: perPayment(postgresMs[index]),
  }));
}
