// Writes down which tests take which branch, in the folder that COVERAGE_RECORDS names. Jest's own coverage cannot tell the tests of
// a file apart, and does not see child processes.
const { appendFileSync } = require('node:fs');
const { join } = require('node:path');

/** Most child processes are killed, so they cannot wait for their exit. */
const CHILD_INTERVAL_MS = 200;

/**
 * One line of a file of records.
 *
 * @typedef {object} CoverageRecord
 * @property {string} [spec] missing for a child process
 * @property {string} [suite]
 * @property {{ title: string, ms: number }[]} tests
 * @property {Record<string, Record<string, number[]>>} taken the indexes of the tests, by source file and `branch.arm`
 */

class Recorder {
  #global;
  #tests = [];
  #taken = {};

  /** @param {object} global has the counters */
  constructor(global) {
    this.#global = global;
  }

  /** Gives this test the branches that were taken since the previous one. That includes those of `beforeAll()`. */
  endTest(title, ms) {
    this.#tests.push({ title, ms });
    this.#collect();
  }

  /** @param {{ spec?: string, suite?: string }} origin */
  write(origin = {}) {
    this.#collect();
    if (Object.keys(this.#taken).length === 0) return;
    const record = JSON.stringify({ ...origin, tests: this.#tests, taken: this.#taken });
    appendFileSync(join(process.env.COVERAGE_RECORDS, `${process.pid}.jsonl`), `${record}\n`);
    this.#taken = {};
  }

  #collect() {
    const test = this.#tests.length - 1;
    for (const { path, b: branches } of Object.values(this.#global.__coverage__ ?? {}))
      for (const branch in branches) {
        const counts = branches[branch];
        for (let arm = 0; arm < counts.length; arm++) {
          if (counts[arm] === 0) continue;
          counts[arm] = 0;
          ((this.#taken[path] ??= {})[`${branch}.${arm}`] ??= []).push(test);
        }
      }
  }
}

/** @param {object} global */
exports.recorderOf = (global) => (process.env.COVERAGE_RECORDS ? new Recorder(global) : undefined);

exports.recordChildProcess = () => {
  const recorder = exports.recorderOf(globalThis);
  if (!recorder) return;
  setInterval(() => recorder.write(), CHILD_INTERVAL_MS).unref();
  process.once('exit', () => recorder.write());
};
