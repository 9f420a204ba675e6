// node scripts/test.mjs [--matrix | --full] [jest options]: installs the packages and fetches the servers that one suite
// needs, then runs it. suites.cjs says which specs each suite has.
import { existsSync, statfsSync } from 'node:fs';
import { freemem } from 'node:os';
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

const suite = ['matrix', 'full'].find((name) => process.argv.includes(`--${name}`)) ?? 'short';
const options = process.argv.slice(2).filter((option) => option !== `--${suite}`);

requireNode();
if (suite === 'short') {
  installDependencies('tests');
  fetchMissingServers(say, SHORT_SERVERS);
} else {
  installDependencies('tests', 'matrix');
  // The full suite tests the import rules.
  if (suite === 'full') installDependencies('checks');
  fetchMissingServers(say);
}
say('Running the tests. A line of progress follows each 20 files.');
process.chdir(REPOSITORY);
becomeNode([...LESS_GARBAGE, join(REPOSITORY, 'node_modules/jest/bin/jest.js'), ...options], {
  TMPDIR: folderInMemory(),
  npm_config_before: VERSIONS['PACKAGES_BEFORE'],
  ...process.env,
  TEST_SUITE: suite,
});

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
