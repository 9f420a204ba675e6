// A spec's name says which suite runs it. `short` is `npm test`, `matrix` is `npm run test:matrix`, and `full` is `npm run test:full`.

/** The servers of `npm test`. A block of tests that needs another one belongs to the matrix. */
const SHORT_SERVERS = /** @type {const} */ (['redis', 'postgres']);

/** Ends the title of a test that is skipped because the other suite runs it. */
const LEFT_OUT = ' [in the other suite]';

/** Jest's `testPathIgnorePatterns` for each suite. @type {Record<string, string[]>} */
const IGNORED = {
  short: ['\\.(?:matrix|full)\\.spec\\.ts$'],
  matrix: ['(?<!\\.matrix|\\.both)[.-]spec\\.ts$'],
  full: ['(?<!\\.full)[.-]spec\\.ts$'],
};

/**
 * @param {string} path
 * @returns {string} `both` if `npm test` and the matrix each run a part of the file, and otherwise its suite
 */
function suiteOf(path) {
  return /\.(matrix|both|full)\.[\w-]+\.ts$/.exec(path)?.[1] ?? 'short';
}

module.exports = { IGNORED, LEFT_OUT, SHORT_SERVERS, suiteOf };
