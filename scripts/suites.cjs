// Which suite runs which spec file: `short` is `npm test`, `matrix` is `npm run test:matrix`, and `full` is `npm run test:full`.

/** The servers of `npm test`. A block of tests that needs another one belongs to the matrix. */
const SHORT_SERVERS = /** @type {const} */ (['redis', 'postgres']);

/** The beginnings of the paths of the specs that `npm test` leaves to the matrix as a whole. */
const MATRIX_ONLY = [
  // They need a package of test/packages/matrix.
  'test/compatibility/',
  'test/guarantees/payments/hurried-setups',
  'test/nest/business-keys',
  'test/nest/conventions/test-setup',
  'test/nest/queue-hooks',
  'test/nest/results/round-trip',
  'test/nest/setups/ioredis-mock',
  'test/nest/transports/contract',
  'test/orm/',
  'test/packaging/',
  // They test other stores.
  'test/stores/consul/',
  'test/stores/etcd/',
  'test/stores/mongodb/',
  'test/stores/mysql/',
  'test/stores/redlock/',
  'test/stores/zookeeper/',
  'test/stores/sql/mysql-urls',
  // They are slow: they build, simulate, or wait for real timeouts.
  'simulation/',
  'test/architecture/dependencies',
  'test/architecture/suites.spec',
  'test/demo/',
  'test/guarantees/across-services/',
  'test/guarantees/adoption/application-patterns',
  'test/guarantees/adoption/cost-without-locks',
  'test/guarantees/deploys/',
  'test/guarantees/fences/prepared-statements',
  'test/guarantees/hurried-payments',
  'test/guarantees/idempotency/tables',
  'test/guarantees/idempotency/transactional.spec',
  'test/guarantees/lifecycle/nestings',
  'test/guarantees/lifecycle/rules',
  'test/guarantees/manual/',
  'test/guarantees/messages/',
  'test/guarantees/operations/',
  'test/guarantees/payments/pending-hooks',
  'test/guarantees/payments/pending-payments',
  'test/guarantees/payments/pending-poller',
  'test/guarantees/payments/stripe-recipe',
  'test/guarantees/primitives/',
  'test/guarantees/races/interleavings.spec',
  'test/guarantees/races/stale-sessions',
  'test/guarantees/races/switched-role',
  'test/guarantees/requests/as-if-alone',
  'test/guarantees/requests/late-saves',
  'test/guarantees/requests/payouts',
  'test/guarantees/steps/fair-recovery',
  'test/guarantees/steps/pipelined-booking',
  'test/guarantees/steps/round-trips',
  'test/guarantees/strict/early-reads-jobs',
  'test/guarantees/strict/early-reads.spec',
  'test/guarantees/strict/guard-advice',
  'test/guarantees/strict/mistakes.spec',
  'test/guarantees/strict/option.spec',
  'test/guarantees/transactions/concurrent-programs',
  'test/guarantees/transactions/resume-modes',
  'test/guarantees/transactions/transaction-libraries',
  'test/nest/busy-boot',
  'test/nest/database-reset',
  'test/nest/idempotent/http-payload-limits',
  'test/nest/idempotent/http-problems',
  'test/nest/idempotent/http-unparsed-body',
  'test/nest/idempotent/stacked-decorators',
  'test/nest/lifecycle.spec',
  'test/nest/routes/',
  'test/nest/scheduled-replicas',
  'test/nest/setups/closed-client',
  'test/nest/setups/printed-warnings',
  'test/nest/transports/existing-api',
  'test/nest/wrapped-jobs',
  'test/nest/wrappers',
  'test/stores/broken-',
  'test/stores/postgres/conformance-advisory',
  'test/stores/postgres/release-notifications',
  'test/stores/redis/secured',
  'test/stores/secrets.property',
  'test/stores/wait-queues',
  'test/support/open-resources',
  'test/typeorm/migrations-at-boot',
  'test/typeorm/migrations-trigger',
  'test/typeorm/tenants',
];

/** Ends the title of a test that is skipped because the other suite runs it. */
const LEFT_OUT = ' [in the other suite]';

/** This spec of test/orm uses only the drivers, so `npm test` runs it. */
const WITHOUT_ORM = 'test/orm/fenced-database';
const MATRIX_ONLY_PATTERN = `(?!${WITHOUT_ORM})(?:${MATRIX_ONLY.join('|')})`;

/** @param {string} path relative to the repository */
const isMatrixOnly = (path) => new RegExp(`^${MATRIX_ONLY_PATTERN}`).test(path);

const FULL = '\\.full\\.spec\\.ts$';

/** Jest's `testPathIgnorePatterns` for each suite. @type {Record<string, string[]>} */
const IGNORED = {
  short: [FULL, `<rootDir>/${MATRIX_ONLY_PATTERN}`],
  // The library's unit tests need no server, and have one size.
  matrix: [FULL, '<rootDir>/libs/'],
  full: ['(?<!\\.full)[.-]spec\\.ts$'],
};

module.exports = { IGNORED, isMatrixOnly, LEFT_OUT, MATRIX_ONLY, SHORT_SERVERS };
