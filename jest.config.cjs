// These packages are ESM only, and Jest needs an experimental flag for that. So swc turns them into CommonJS, as it does
// our TypeScript.
const ES_MODULES = [
  '@mikro-orm/',
  '@nestjs/',
  '.cache/swagger-',
  'fast-check/',
  'kysely/',
  'kysely-postgres-js/',
  'p-queue/',
  'p-queue-9/',
  'p-timeout/',
  'postgres/',
  'promise-breaker/',
  '.*path-to-regexp/',
];
const typescript = {
  swcrc: false,
  sourceMaps: 'inline',
  module: { type: 'commonjs' },
  jsc: {
    target: 'es2022',
    parser: { syntax: 'typescript', decorators: true },
    transform: { legacyDecorator: true, decoratorMetadata: true, useDefineForClassFields: true },
    keepClassNames: true,
  },
};
const esModules = {
  swcrc: false,
  sourceMaps: false,
  module: { type: 'commonjs' },
  jsc: { target: 'es2022', parser: { syntax: 'ecmascript' } },
};

/** Tests import the library by name, and get its sources. */
const entryPoints = Object.fromEntries(
  Object.entries(require('./tsconfig.json').compilerOptions.paths).map(([name, sources]) => [
    `^${name}$`,
    sources.join().replace('.', '<rootDir>'),
  ]),
);

// scripts/test.mjs sets TEST_SUITE. Plain `jest` runs all suites.
const { IGNORED } = require('./scripts/suites.cjs');

const SUMMARY = '<rootDir>/scripts/summary-reporter.mjs';
/** The suites print progress and failures. Plain `jest` prints everything. */
const QUIET = {
  testRunner: '<rootDir>/test/support/quiet-runner.cjs',
  reporters: ['<rootDir>/scripts/progress-reporter.mjs', SUMMARY],
  verbose: false,
};

module.exports = {
  rootDir: __dirname,
  testEnvironment: '<rootDir>/test/support/environment.cjs',
  testEnvironmentOptions: { globalsCleanup: 'off' },
  ...(process.env.TEST_SUITE ? QUIET : { reporters: ['default', SUMMARY] }),
  // Specs often wait for leases and servers, so two cores need more than two workers.
  maxWorkers: 4,
  // A replaced worker must compile all modules and start its shared servers again. The limit leaves room for one more file
  // below the old space of scripts/test.mjs.
  workerIdleMemoryLimit: '1200MB',
  // On a busy machine, a worker with a large heap needs more than Jest's half second to exit. That is no leak.
  workerGracefulExitTimeout: 10_000,
  // It only ends a test that hangs, so it leaves room for a busy machine.
  testTimeout: 300_000,
  testSequencer: '<rootDir>/test/support/sequencer.cjs',
  // No braces: on Windows, Jest takes the separator before one for an escape.
  testMatch: [
    '<rootDir>/libs/*/src/**/*.spec.ts',
    '<rootDir>/apps/*/src/**/*.spec.ts',
    '<rootDir>/apps/*/test/*.e2e-spec.ts',
    '<rootDir>/test/**/*.spec.ts',
    '<rootDir>/simulation/**/*.spec.ts',
  ],
  testPathIgnorePatterns: ['/node_modules/', ...(IGNORED[process.env.TEST_SUITE ?? ''] ?? [])],
  setupFilesAfterEnv: [
    '<rootDir>/test/support/seed-math-random.ts',
    '<rootDir>/test/support/array-lengths.ts',
  ],
  transform: {
    '^.+\\.ts$': [
      process.env.COVERAGE_RECORDS ? '<rootDir>/test/branch-coverage/transform.cjs' : '@swc/jest',
      typescript,
    ],
    '^.+\\.m?js$': ['@swc/jest', esModules],
  },
  // The MongoDB driver has an `import()` in runtime_adapters.js, which Jest cannot run without a flag.
  transformIgnorePatterns: [`/node_modules/(?!.*mongodb/lib/runtime_adapters|${ES_MODULES.join('|')})`],
  resolver: '<rootDir>/test/support/resolver.cjs',
  moduleNameMapper: {
    ...entryPoints,
    '^better-sqlite3$': 'libsql', // has its interface, and comes compiled
  },
  // Otherwise Jest runs `find`, which also walks through the ignored folders.
  haste: { forceNodeFilesystemAPI: true },
  modulePathIgnorePatterns: ['<rootDir>/.cache/', '<rootDir>/dist/', '<rootDir>/libs/[^/]+/dist/'],
};
