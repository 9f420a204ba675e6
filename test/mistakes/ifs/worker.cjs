// Runs one spec for each message. The process keeps its compiled modules and its servers between them.
const { runCLI } = require('jest');
const config = require('../../../jest.config.cjs');

// Jest's command line sets this, and `runCLI()` does not.
process.env.NODE_ENV ??= 'test';

const TYPESCRIPT = '^.+\\.ts$';
const [, options] = config.transform[TYPESCRIPT];
const CONFIG = JSON.stringify({
  ...config,
  reporters: [],
  testEnvironment: require.resolve('./environment.cjs'),
  testTimeout: 30_000,
  transform: { ...config.transform, [TYPESCRIPT]: [require.resolve('./switches.cjs'), options] },
});

process.on('disconnect', () => process.exit());
process.on('message', async ({ spec, suite, tests, disabled = '' }) => {
  Object.assign(process.env, {
    TEST_SUITE: suite,
    SELECTED_TESTS: JSON.stringify(tests),
    DISABLED_IF: disabled,
  });
  const flags = { config: CONFIG, runInBand: true, runTestsByPath: true, _: [spec], $0: 'jest' };
  const { results } = await runCLI(flags, [config.rootDir]);
  const failed = results.testResults[0]?.testResults.find(({ status }) => status === 'failed');
  process.send({
    hasPassed: results.numFailedTestSuites === 0 && results.numPassedTests > 0,
    failedTitle: failed?.fullName,
    heapBytes: process.memoryUsage().heapUsed,
  });
});
