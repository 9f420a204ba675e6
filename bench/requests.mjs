// Measures the README's examples over HTTP: routes without a database, a locked update, fenced transactions, permits and
// two kinds of payment. Each is compared with a baseline that does the same work.
import { TABLES } from './requests/comparisons.mjs';
import { withDeployments } from './requests/deployment.mjs';
import { generatePrismaClient } from './setup/prisma.mjs';
import { figureOf, interleave, median, warmUp, warmUpText } from './setup/rounds.mjs';

/** @typedef {import('./setup/results.mjs').Result} Result */
/** @typedef {import('./setup/rounds.mjs').Effort} Effort */
/** @typedef {import('./requests/comparisons.mjs').Comparison} Comparison */
/** @typedef {import('./requests/comparisons.mjs').Table} Table */
/**
 * @typedef {object} Row One contender in one comparison.
 * @property {string} label
 * @property {string | undefined} readme
 * @property {import('./requests/deployment.mjs').Sample[]} samples
 * @property {number} rate the median, rounded as the tables show it
 * @property {number} baselineRate
 * @property {import('./setup/rounds.mjs').WarmUp} warmUp
 */

/** @param {Effort} effort @returns {Promise<Result[]>} */
export async function measure(effort) {
  generatePrismaClient();
  const [results, allRows] = [[], []];
  for (const table of TABLES) {
    const rows = await measureTable(table, effort);
    results.push(resultOf(table, rows));
    allRows.push(...rows);
    console.log(`Measured after ${Math.round(process.uptime())} s: ${table.title}`);
  }
  return [...results, summaryOf(allRows)];
}

/** @param {Table} table @param {Effort} effort @returns {Promise<Row[]>} */
export function measureTable({ hasDatabase, warmUpFactor, comparisons }, effort) {
  const names = comparisons.flatMap(({ labels }) => Object.keys(labels));
  // With a database, each round runs in one piece instead of several short slices. A client would spend a large part of
  // each slice waiting for its first response.
  const own = { ...effort, warmUpMs: effort.warmUpMs * warmUpFactor, ...(hasDatabase && { slices: 1 }) };
  const fewestRequests = hasDatabase ? 0 : effort.routeWarmUp;
  return withDeployments(names, { hasDatabase }, async (deployments) => {
    const rows = [];
    for (const comparison of comparisons)
      rows.push(...(await compare(comparison, deployments, own, fewestRequests)));
    return rows;
  });
}

/**
 * @param {Comparison} comparison @param {Record<string, import('./requests/deployment.mjs').Deployment>} deployments
 * @param {Effort} effort @param {number} fewestRequests of each warm-up @returns {Promise<Row[]>}
 */
async function compare({ workload, baseline, labels, readme }, deployments, effort, fewestRequests) {
  const contenders = Object.keys(labels).map((name) => deployments[name]);
  const run = (deployment, forMs) => deployment.run(workload, forMs);
  const warmUps = await warmUp(contenders, effort, run, fewestRequests);
  const samples = await interleave(contenders, effort, run);
  for (const { verify } of contenders) await verify(workload);
  const rateOf = (name) => Math.round(median(samples[name].map(({ rate }) => rate)));
  return Object.entries(labels).map(([name, label]) => ({
    label,
    readme: readme?.[name],
    samples: samples[name],
    rate: rateOf(name),
    baselineRate: rateOf(baseline),
    warmUp: warmUps[name],
  }));
}

/** @param {Table} table @param {Row[]} rows @returns {Result} */
function resultOf({ block, title, hasDatabase }, rows) {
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
    head: ['Contender', 'Requests/s', 'Ratio', ...costs.map(([head]) => head), 'Warm-up'],
    rows: rows.map((row) => [
      row.label,
      ratesOf(row),
      (row.rate / row.baselineRate).toFixed(2),
      ...costs.map(([, counter, digits]) => median(row.samples.map((one) => one[counter])).toFixed(digits)),
      warmUpText(row.warmUp),
    ]),
    bars: rows.map((row) => [row.label, ratesOf(row)]),
  };
}

/** @param {Row[]} rows @returns {Result} */
function summaryOf(rows) {
  return {
    block: 'cost',
    title: 'For the README',
    head: ['Requests/s', 'This library', 'Baseline'],
    rows: rows
      .filter(({ readme }) => readme)
      .map(({ readme, rate, baselineRate }) => [readme, rate, baselineRate]),
  };
}
