// Measures the README's examples over HTTP: routes without a database, a locked update, the write trigger, permits and
// two kinds of payment. Each is compared with a baseline that does the same work.
import { withDeployments } from './requests/deployment.mjs';
import { figureOf, interleave, median, warmUp, warmUpText } from './setup/rounds.mjs';

/** @typedef {import('./setup/results.mjs').Result} Result */
/** @typedef {import('./setup/rounds.mjs').Effort} Effort */
/**
 * @typedef {object} Comparison
 * @property {import('./requests/deployment.mjs').Workload} workload
 * @property {string} baseline
 * @property {Record<string, string>} labels by the names of `requests/application.mjs`. Those of this library are bold
 * @property {Record<string, string>} [readme] the labels of the contenders that the README shows
 */
/**
 * @typedef {object} Table Its comparisons share their applications and servers.
 * @property {string} block
 * @property {string} title
 * @property {boolean} hasDatabase
 * @property {number} warmUpFactor multiplies the time limit of the warm-up. Slow requests need longer to make their code hot
 * @property {Comparison[]} comparisons
 */
/**
 * @typedef {object} Row One contender in one comparison.
 * @property {string} label
 * @property {string | undefined} readme
 * @property {import('./requests/deployment.mjs').Sample[]} samples
 * @property {number} rate the median, rounded as the tables show it
 * @property {number} baselineRate
 * @property {import('./setup/rounds.mjs').WarmUp} warmUp
 */

/** The number of order lines in the body. They make up 2 KB in the request, and again in the response. */
const lines = 20;
const baseline = 'plain_routes';

/** @type {Table[]} */
const TABLES = [
  {
    block: 'route',
    title: 'Routes without a database',
    hasDatabase: false,
    warmUpFactor: 1,
    comparisons: [
      {
        workload: { path: 'undecorated', lines },
        baseline,
        labels: { routes: '**No decorator**', plain_routes: 'Without this library' },
      },
      {
        workload: { path: 'locked', lines },
        baseline,
        labels: { routes: '**`@Locked`**', plain_routes: 'redis-semaphore' },
        readme: { routes: 'Locked method' },
      },
      {
        workload: { path: 'idempotent', lines, isIdempotent: true },
        baseline,
        labels: { routes: '**`@Idempotent`**', plain_routes: 'node-idempotency' },
        readme: { routes: 'Idempotent route' },
      },
      {
        workload: { path: 'idempotent', lines, isIdempotent: true, isReplay: true },
        baseline,
        labels: { routes: '**`@Idempotent`, replay**', plain_routes: 'node-idempotency, replay' },
        readme: { routes: 'Its replay' },
      },
    ],
  },
  {
    block: 'update',
    title: 'A locked update',
    hasDatabase: true,
    warmUpFactor: 1.25,
    comparisons: [
      {
        workload: { path: 'pay', lines: 0 },
        baseline: 'plain_update',
        labels: {
          update: '**`@Locked`, fenced**',
          prepared_update: '**With `preparedStatements`**',
          plain_update: 'redis-semaphore',
        },
        readme: { update: 'Fenced update' },
      },
    ],
  },
  {
    block: 'trigger',
    title: 'The write trigger',
    hasDatabase: true,
    warmUpFactor: 1,
    comparisons: [
      {
        workload: { path: 'pay', lines: 0 },
        baseline: 'fenced_transaction',
        labels: { with_trigger: '**With the trigger**', fenced_transaction: '**Without the trigger**' },
      },
    ],
  },
  {
    block: 'permits',
    title: 'Permits',
    hasDatabase: true,
    warmUpFactor: 1,
    comparisons: [
      {
        workload: { path: 'pay', lines: 0 },
        baseline: 'redis_permits',
        labels: { postgres_permits: '**On PostgreSQL**', redis_permits: '**On Redis**' },
      },
    ],
  },
  {
    block: 'payments',
    title: 'A payment',
    hasDatabase: true,
    warmUpFactor: 3.5,
    comparisons: [
      {
        workload: { path: 'pay', lines: 0, isIdempotent: true },
        baseline: 'plain_pending_row',
        labels: {
          steps: '**Steps**',
          pending_row: '**Pending row**',
          plain_pending_row: 'Hand-made pending row',
          row_lock: 'Row lock',
        },
        readme: { steps: 'Payment with steps', pending_row: 'Pending payment' },
      },
    ],
  },
];

/** @param {Effort} effort @returns {Promise<Result[]>} */
export async function measure(effort) {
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
function measureTable({ hasDatabase, warmUpFactor, comparisons }, effort) {
  const names = comparisons.flatMap(({ labels }) => Object.keys(labels));
  // With a database, each round runs in one piece instead of several short slices. A client would spend a large part of
  // each slice waiting for its first response.
  const own = { ...effort, warmUpMs: effort.warmUpMs * warmUpFactor, ...(hasDatabase && { slices: 1 }) };
  return withDeployments(names, { hasDatabase }, async (deployments) => {
    const rows = [];
    for (const comparison of comparisons) rows.push(...(await compare(comparison, deployments, own)));
    return rows;
  });
}

/**
 * @param {Comparison} comparison @param {Record<string, import('./requests/deployment.mjs').Deployment>} deployments
 * @param {Effort} effort @returns {Promise<Row[]>}
 */
async function compare({ workload, baseline, labels, readme }, deployments, effort) {
  const contenders = Object.keys(labels).map((name) => deployments[name]);
  const run = (deployment, forMs) => deployment.run(workload, forMs);
  const warmUps = await warmUp(contenders, effort, run);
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
