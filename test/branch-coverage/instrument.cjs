// Adds Istanbul's counters to the library's TypeScript, before it is compiled. So a branch has its place in the source, and the
// compiler's own code has no counters.
const { createHash } = require('node:crypto');
const { existsSync, mkdirSync, readFileSync, renameSync, writeFileSync } = require('node:fs');
const { join, relative, sep } = require('node:path');

const REPOSITORY = join(__dirname, '../..');
const LIBRARY = join(REPOSITORY, 'libs/distributed-lock/src');
const CACHE = join(REPOSITORY, 'node_modules/.cache/coverage');
const OPTIONS = {
  esModules: true,
  compact: false,
  parserPlugins: ['typescript', 'decorators-legacy'],
  coverageGlobalScope: 'globalThis',
  coverageGlobalScopeFunc: false,
};

/** @param {string} path */
function isLibrarySource(path) {
  return path.startsWith(LIBRARY + sep) && /(?<!\.spec|\.d)\.ts$/.test(path);
}

/**
 * The name of the counters has a hash of the source, so the counts of an older version of a file are never merged.
 *
 * @param {string} source
 * @param {string} path
 * @returns {{ code: string, coverage: import('istanbul-lib-coverage').FileCoverageData }}
 */
function instrument(source, path) {
  const file = relative(LIBRARY, path).replaceAll(sep, '/');
  const hash = createHash('sha256')
    .update(JSON.stringify([OPTIONS, file, source]))
    .digest('hex')
    .slice(0, 16);
  const cached = join(CACHE, `${hash}.json`);
  if (existsSync(cached)) return JSON.parse(readFileSync(cached, 'utf8'));

  const instrumenter = require('istanbul-lib-instrument').createInstrumenter(OPTIONS);
  const code = instrumenter.instrumentSync(source, `${file}@${hash}`);
  const result = { code, coverage: instrumenter.lastFileCoverage() };
  mkdirSync(CACHE, { recursive: true });
  writeFileSync(`${cached}.${process.pid}`, JSON.stringify(result));
  renameSync(`${cached}.${process.pid}`, cached); // other processes read it at any time
  return result;
}

/** Leaves the source alone, unless coverage is being measured. @param {string} source @param {string} path */
function withCounters(source, path) {
  return process.env.COVERAGE_RECORDS && isLibrarySource(path) ? instrument(source, path).code : source;
}

module.exports = { LIBRARY, instrument, isLibrarySource, withCounters };
