import { writeSync } from 'node:fs';
import { relative, sep } from 'node:path';
import { installCommandFor } from './dependencies.mjs';
import { LEFT_OUT } from './suites.cjs';

/** @typedef {import('@jest/reporters').AggregatedResult} AggregatedResult */

const REASON = /\[skipped: (.+)\]$/;
const SLOWEST_FILES = 10;
const NOT_IN_SHORT_SUITE = [
  'Left out: servers other than Redis and PostgreSQL, other ORMs and transports, earlier releases, packaging,\n',
  'the simulation, the slowest specs, and most generated programs. To run them: npm run test:matrix\n',
];

/** Prints the slowest files, why tests were skipped, what the suite leaves out, the failed files, and as the last line the counts, which scripts read. */
export default class SummaryReporter {
  /**
   * @param {unknown} _contexts
   * @param {AggregatedResult} results
   */
  onRunComplete(_contexts, results) {
    const reasons = skipsByReason(results).map(([reason, count]) => `Skipped ${count}: ${reason}\n`);
    // Count a suite that could not be loaded as a failure. It has no failed tests, so the run would otherwise report "0
    // failed".
    const failed = results.numFailedTests + results.numRuntimeErrorTestSuites;
    const skipped =
      results.numPendingTests + results.numTodoTests - testsOf(results).filter(isLeftOut).length;
    const leftOut = process.env['TEST_SUITE'] === 'short' ? NOT_IN_SHORT_SUITE : [];
    const verdict = `${results.numPassedTests} passed, ${failed} failed, ${skipped} skipped\n`;
    const summary = [...slowestFiles(results), ...reasons, ...leftOut, ...failures(results), verdict].join(
      '',
    );
    // Printed on exit, because Jest prints its own summary after those of the reporters.
    process.once('exit', () => writeSync(process.stdout.fd, summary));
  }
}

/**
 * The summary lines that list the slowest spec files. Empty for a run of only a few files. A file's time includes its
 * waits for servers and for the processor.
 *
 * @param {AggregatedResult} results
 */
function slowestFiles({ testResults }) {
  if (testResults.length <= SLOWEST_FILES) return [];
  const lines = testResults
    .map(({ testFilePath, perfStats }) => ({ path: shownPath(testFilePath), ms: perfStats.runtime }))
    .sort((one, other) => other.ms - one.ms)
    .slice(0, SLOWEST_FILES)
    .map(({ path, ms }) => `${(ms / 1_000).toFixed(1).padStart(7)} s  ${path}\n`);
  return ['Slowest files:\n', ...lines];
}

/**
 * The summary lines that list the failed spec files, and say how to install a package that they lack.
 *
 * @param {AggregatedResult} results
 */
function failures({ testResults }) {
  const failed = testResults.filter(({ failureMessage }) => failureMessage);
  const command = installCommandFor(failed.map(({ failureMessage }) => failureMessage).join('\n'));
  return [
    ...failed.map(({ testFilePath }) => `Failed: ${shownPath(testFilePath)}\n`),
    ...(command ? [`Packages are missing. To install them: ${command}\n`] : []),
  ];
}

/** @param {AggregatedResult} results */
function skipsByReason(results) {
  /** @type {Map<string, number>} */
  const counts = new Map();
  for (const test of testsOf(results).filter((one) => !isLeftOut(one))) {
    const reason = test.ancestorTitles
      .map((title) => REASON.exec(title)?.[1])
      .find((found) => found !== undefined);
    if (test.status === 'pending' && reason) counts.set(reason, (counts.get(reason) ?? 0) + 1);
  }
  return [...counts];
}

/** @param {AggregatedResult} results */
function testsOf(results) {
  return results.testResults.flatMap((file) => file.testResults);
}

/** With slashes on every system, so that it can be passed to Jest as a pattern. @param {string} file */
function shownPath(file) {
  return relative('.', file).replaceAll(sep, '/');
}

/** @param {{ title: string }} test */
function isLeftOut({ title }) {
  return title.endsWith(LEFT_OUT);
}
