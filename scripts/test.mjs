// node scripts/test.mjs [--matrix | --full] [jest options]: installs the packages and fetches the servers that one suite
// needs, then runs it. suites.cjs says which specs each suite has.
import { spawnSync } from 'node:child_process';
import { existsSync, mkdtempSync, rmSync, statfsSync } from 'node:fs';
import { freemem, tmpdir } from 'node:os';
import { join } from 'node:path';
import { fetchMissingServers } from './fetch-servers.mjs';
import { becomeNode } from './pass-through.mjs';
import { REPOSITORY, requireNode, say } from './clone.mjs';
import { installDependencies } from './dependencies.mjs';
import { SHORT_SERVERS } from './suites.cjs';
import { VERSIONS } from './versions.mjs';

const PLENTY_BYTES = 8 * 1024 ** 3;
/** Tests leave much garbage that lives for a short time. With room for it, they need a tenth less of the processor. Jest's workers get it, too. */
const LESS_GARBAGE = ['--max-semi-space-size=64', '--single-threaded-gc'];
/**
 * A full collection of a worker's large heap stops a test for seconds, which is longer than the timeout of a store's command. With these
 * flags, the heap's growth causes none before Jest replaces the worker at its `workerIdleMemoryLimit`.
 */
const NO_LONG_PAUSES = ['--initial-old-space-size=2048', '--no-memory-reducer'];
const LOAD_SPECS = 'guarantees/locks/load/';

const suite = ['matrix', 'full'].find((name) => process.argv.includes(`--${name}`)) ?? 'short';
let options = process.argv.slice(2).filter((option) => option !== `--${suite}`);
const isWindows = process.platform === 'win32';

requireNode();
if (isWindows && suite !== 'short') {
  say('This suite needs servers and signals. On Windows, run it in WSL.');
  process.exit(1);
}
if (suite === 'full') options = runLoadSpecsFirst(options);
if (suite === 'short') {
  installDependencies('tests');
  if (isWindows) say('On Windows, this runs the tests that need no server or signal. WSL runs the rest.');
  else fetchMissingServers(say, SHORT_SERVERS);
} else {
  installDependencies('tests', 'matrix');
  // The full suite tests the import rules.
  if (suite === 'full') installDependencies('checks');
  fetchMissingServers(say);
}
// Jest keeps its cache in TEMP, where it would not outlast this run.
if (isWindows) options.unshift(`--cacheDirectory=${join(tmpdir(), 'jest')}`);
say('Running the tests. A line of progress follows each 20 files.');
process.chdir(REPOSITORY);
const jest = join(REPOSITORY, 'node_modules/jest/bin/jest.js');
becomeNode([...LESS_GARBAGE, ...NO_LONG_PAUSES, jest, ...options], {
  TMPDIR: folderInMemory(),
  npm_config_before: VERSIONS['PACKAGES_BEFORE'],
  ...process.env,
  ...(isWindows && { TEMP: folderOfThisRun() }),
  TEST_SUITE: suite,
});

/**
 * The specs of load use the real timeouts, so a busy machine looks like an outage to them. In the whole suite, and in a
 * list of files, they run with nothing beside them.
 *
 * @param {string[]} all Jest's options
 * @returns {string[]} the options for the remaining specs
 */
function runLoadSpecsFirst(all) {
  if (all.length === 0) {
    runFullSuite([LOAD_SPECS]);
    return [`^(?!.*${LOAD_SPECS})`];
  }
  const files = all.filter((option) => option.endsWith('spec.ts'));
  const load = files.filter((file) => file.includes(LOAD_SPECS));
  if (load.length === 0 || load.length === files.length) return all;
  runFullSuite(all.filter((option) => load.includes(option) || !files.includes(option)));
  return all.filter((option) => !load.includes(option));
}

/** A failure fails this run too, at its end. @param {string[]} selection @returns {void} */
function runFullSuite(selection) {
  const args = [join(REPOSITORY, 'scripts/test.mjs'), '--full', ...selection];
  const { status } = spawnSync(process.execPath, args, { stdio: 'inherit' });
  if (status !== 0) process.once('exit', () => (process.exitCode = 1));
}

/** Windows cannot delete an open file, so some SQLite files stay until Jest has exited. @returns {string} */
function folderOfThisRun() {
  const folder = mkdtempSync(join(tmpdir(), 'lock-tests-'));
  process.once('exit', () => rmSync(folder, { recursive: true, force: true, maxRetries: 5 }));
  return folder;
}

/**
 * Databases wait for the disk at each commit, and some disks need 50 ms for that. No test needs its data after its end, so it is kept in
 * memory where there is plenty.
 *
 * @returns {string | undefined}
 */
function folderInMemory() {
  const folder = '/dev/shm';
  if (!existsSync(folder)) return undefined;
  const { bavail, bsize } = statfsSync(folder);
  return Math.min(bavail * bsize, freemem()) > PLENTY_BYTES ? folder : undefined;
}
