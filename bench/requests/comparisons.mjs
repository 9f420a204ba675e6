// Lists what `requests.mjs` compares: the workloads, the contenders and their labels.

/**
 * @typedef {object} Comparison
 * @property {import('./deployment.mjs').Workload} workload
 * @property {string} baseline
 * @property {Record<string, string>} labels by the names of `application.mjs`. Those of this library are bold
 * @property {[title: string, contender: string, baseline: string][]} [readme] its rows in the README
 */
/**
 * @typedef {object} Table Its comparisons share their applications and servers.
 * @property {string} [block]
 * @property {string} title
 * @property {boolean} hasDatabase
 * @property {boolean} [usesPrisma]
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
        readme: [['Locked method', 'routes', baseline]],
      },
      {
        workload: { path: 'idempotent', lines, isIdempotent: true },
        baseline,
        labels: { routes: '**`@Idempotent`**', plain_routes: 'node-idempotency' },
        readme: [['Idempotent route', 'routes', baseline]],
      },
      {
        workload: { path: 'idempotent', lines, isIdempotent: true, isReplay: true },
        baseline,
        labels: { routes: '**`@Idempotent`, replay**', plain_routes: 'node-idempotency, replay' },
        readme: [['Its replay', 'routes', baseline]],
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
          careful_fence: 'Careful hand-written fence',
          tuned_fence: 'Tuned hand-written fence',
          plain_update: 'redis-semaphore',
        },
        readme: [
          ['Fenced update, TypeORM', 'update', 'plain_update'],
          ['The same, against a hand-written fence', 'update', 'careful_fence'],
        ],
      },
    ],
  },
  {
    block: 'transaction',
    title: 'A fenced transaction',
    hasDatabase: true,
    usesPrisma: true,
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
        readme: [['Fenced transaction, Prisma', 'fenced_prisma', 'plain_prisma']],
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
        readme: [
          ['Payment with steps', 'steps', 'plain_pending_row'],
          ['Pending payment', 'pending_row', 'plain_pending_row'],
        ],
      },
    ],
  },
];
