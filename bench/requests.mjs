// Measures the README's examples over HTTP: routes without a database, a locked update, fenced transactions, two kinds
// of payment, and code without locks. Each is compared with a baseline that does the same work.
import { TABLES } from './requests/comparisons.mjs';
import { warmUpOnBothCpus, withDeployments } from './requests/deployment.mjs';
import { generatePrismaClient } from './setup/prisma.mjs';
import { figureOf, interleave, median, warmUp } from './setup/rounds.mjs';

/** @typedef {import('./setup/results.mjs').Result} Result */
/** @typedef {import('./setup/rounds.mjs').Effort} Effort */
/** @typedef {import('./requests/comparisons.mjs').Comparison} Comparison */
/** @typedef {import('./requests/comparisons.mjs').Table} Table */
/**
 * @typedef {object} Row One contender in one comparison.
 * @property {string} label
 * @property {import('./requests/deployment.mjs').Sample[]} samples
 * @property {number} rate the median, rounded as the tables show it
 * @property {number} baselineRate
 * @property {number} cpuRatio the CPU time of Node and the servers, divided by that of the baseline
 */

/** @param {Effort} effort @param {string} block the name of a table @returns {Promise<Result[]>} */
export async function measure(effort, block) {
  const table = TABLES.find((one) => one.block === block);
  if (table.usesPrisma) generatePrismaClient();
  return [resultOf(table, await measureTable(table, effort), effort)];
}

/** @param {Table} table @param {Effort} effort @returns {Promise<Row[]>} */
export function measureTable(table, effort) {
  const { hasDatabase, variants, comparisons } = table;
  const names = comparisons.flatMap(({ labels }) => Object.keys(labels));
  // With a database, each round runs in one piece instead of several short slices. A client would spend a large part of
  // each slice waiting for its first response.
  const own = { ...effort, warmUpRequests: warmUpOf(table, effort), ...(hasDatabase && { slices: 1 }) };
  return withDeployments(names, { hasDatabase, variants }, async (deployments) => {
    const rows = [];
    for (const comparison of comparisons) rows.push(...(await compare(comparison, deployments, own)));
    return rows;
  });
}

/** @param {Table} table @param {Effort} effort @returns {number} */
function warmUpOf({ warmUpFactor }, { warmUpRequests }) {
  return Math.ceil(warmUpRequests * warmUpFactor);
}

/**
 * @param {Comparison} comparison @param {Record<string, import('./requests/deployment.mjs').Deployment>} deployments
 * @param {Effort} effort @returns {Promise<Row[]>}
 */
async function compare({ workload, baseline, labels }, deployments, effort) {
  const contenders = Object.keys(labels).map((name) => deployments[name]);
  const run = (deployment, forMs) => deployment.run(workload, forMs);
  await warmUpOnBothCpus(contenders, workload, () =>
    warmUp(contenders, effort.warmUpRequests, ({ send }, count) => send(workload, count)),
  );
  const samples = await interleave(contenders, effort, run);
  for (const { verify } of contenders) await verify(workload);
  const rateOf = (name) => Math.round(median(samples[name].map(({ rate }) => rate)));
  const cpuMsOf = (name) => median(samples[name].map((one) => one.nodeMs + one.postgresMs + one.redisMs));
  return Object.entries(labels).map(([name, label]) => ({
    label,
    samples: samples[name],
    rate: rateOf(name),
    baselineRate: rateOf(baseline),
    cpuRatio: cpuMsOf(name) / cpuMsOf(baseline),
  }));
}

/** @param {Table} table @param {Row[]} rows @param {Effort} effort @returns {Result} */
export function resultOf(table, rows, effort) {
  const { block, title, hasDatabase } = table;
  const costs = hasDatabase
    ? [
        ['Node, ms', 'nodeMs', 2],
        ['PostgreSQL, ms', 'postgresMs', 2],
        ['SQL round trips', 'roundTrips', 1],
      ]
    : [
        ['Node, ms', 'nodeMs', 3],
        ['Redis, ms', 'redisMs', 3],
      ];
  const ratesOf = ({ samples }) => figureOf(samples.map(({ rate }) => rate));
  return {
    block,
    title,
    method: `a warm-up of ${warmUpOf(table, effort).toLocaleString('en')} requests per contender, and ${effort.rounds} rounds of ${effort.roundMs} ms`,
    rates: rows.map(({ rate }) => rate),
    head: ['Contender', 'Requests/s', 'Ratio', 'CPU ratio', ...costs.map(([head]) => head)],
    rows: rows.map((row) => [
      row.label,
      ratesOf(row),
      figureOf([row.rate / row.baselineRate]),
      figureOf([row.cpuRatio]),
      ...costs.map(([, counter, digits]) => median(row.samples.map((one) => one[counter])).toFixed(digits)),
    ]),
  };
}
