import { writeSync } from 'node:fs';
import { relative } from 'node:path';

/** @typedef {import('@jest/reporters').AggregatedResult} AggregatedResult */

const REASON = /\[skipped: (.+)\]$/;
const SLOWEST_FILES = 10;

/** Prints the slowest files, why tests were skipped, and as the last line the counts, which scripts read. */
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
    const skipped = results.numPendingTests + results.numTodoTests;
    const verdict = `${results.numPassedTests} passed, ${failed} failed, ${skipped} skipped\n`;
    const summary = [...slowestFiles(results), ...reasons, verdict].join('');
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
    .map(({ testFilePath, perfStats }) => ({ path: relative('.', testFilePath), ms: perfStats.runtime }))
    .sort((one, other) => other.ms - one.ms)
    .slice(0, SLOWEST_FILES)
    .map(({ path, ms }) => `${(ms / 1_000).toFixed(1).padStart(7)} s  ${path}\n`);
  return ['Slowest files:\n', ...lines];
}

/** @param {AggregatedResult} results */
function skipsByReason(results) {
  /** @type {Map<string, number>} */
  const counts = new Map();
  for (const test of results.testResults.flatMap((file) => file.testResults)) {
    const reason = test.ancestorTitles
      .map((title) => REASON.exec(title)?.[1])
      .find((found) => found !== undefined);
    if (test.status === 'pending' && reason) counts.set(reason, (counts.get(reason) ?? 0) + 1);
  }
  return [...counts];
}
