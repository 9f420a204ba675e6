// Lists what `requests.mjs` compares: the workloads, the contenders and their labels.

/**
 * @typedef {object} Comparison
 * @property {import('./deployment.mjs').Workload} workload
 * @property {string} baseline
 * @property {Record<string, string>} labels by the names of `application.mjs`. Those of this library are bold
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

/** The number of order lines in the body. They make up 2 KB in the request, and again in the response. */
const lines = 20;
const baseline = 'plain_routes';

/** @type {Table[]} */
export const TABLES = [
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
        readme: { update: 'Fenced update, TypeORM' },
      },
    ],
  },
  {
    block: 'transaction',
    title: 'A fenced transaction',
    hasDatabase: true,
    warmUpFactor: 2.5,
    comparisons: [
      {
        workload: { path: 'pay', lines: 0 },
        baseline: 'plain_pg',
        labels: {
          fenced_pg: '**`pg`, fenced**',
          with_trigger: '**With the trigger**',
          plain_pg: '`pg`, redis-semaphore',
        },
      },
      {
        workload: { path: 'pay', lines: 0 },
        baseline: 'plain_prisma',
        labels: { fenced_prisma: '**Prisma, fenced**', plain_prisma: 'Prisma, redis-semaphore' },
        readme: { fenced_prisma: 'Fenced transaction, Prisma' },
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
