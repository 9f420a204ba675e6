// npm run test:newest: runs the specs that touch other packages on the registry's newest releases.
// It works in a temporary copy of the clone, which has the uncommitted changes and gets new lock files.
import { spawnSync } from 'node:child_process';
import {
  appendFileSync,
  chmodSync,
  cpSync,
  existsSync,
  mkdtempSync,
  realpathSync,
  rmSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { npm, npmCommand, REPOSITORY, requireNode, say } from './clone.mjs';
import { run } from './run.mjs';
import {
  INTEGRATED_PACKAGES,
  MANIFEST_FOLDERS,
  OTHER_VERSIONS_FILE,
  otherVersions,
  readJson,
  testedVersions,
} from './tested-versions.mjs';

/** Jest's patterns for each npm script. test/README.md describes this selection. */
const SPECS = {
  test: [
    '^(?!(?:.*/)?(?:src/(?:core|locks|jobs/scheduling)|simulation|test/(?:architecture|benchmark|mistakes))/)',
  ],
  'test:matrix': [
    'test/(?:nest|hooks)/',
    'test/guarantees/(?:operations/deploys|idempotency/messages)/',
    'test/orm/kysely-statements',
    'test/stores/(?:mongodb/|mysql/conformance|redis/own-client|sql/drivers)',
  ],
  'test:full': [
    'test/newest/',
    'test/orm/contract',
    'mongodb/(?:conformance|newest-driver)',
    'messages/bullmq',
  ],
};

requireNode();
// Otherwise the suites install nothing that is newer than `PACKAGES_BEFORE`.
process.env['npm_config_before'] = new Date().toISOString();
process.env['REQUIRE_SERVERS'] = '1';

const copy = copyOfClone();
say(`Installing the newest releases in ${copy}`);
// A peer range that excludes a new release must not keep the specs from running on it.
appendFileSync(join(copy, '.npmrc'), 'legacy-peer-deps=true\n');
raiseNewerSets();
for (const folder of MANIFEST_FOLDERS) lockNewest(join(copy, folder));
printVersions();

const failed = Object.entries(SPECS).filter(([script, patterns]) => {
  const command = npmCommand(['run', script, '--', ...patterns]);
  return spawnSync(...command, { cwd: copy, stdio: 'inherit' }).status !== 0;
});
const minutes = (process.uptime() / 60).toFixed(1);
if (failed.length === 0) {
  rmSync(copy, { recursive: true });
  console.log(`The newest releases passed, in ${minutes} minutes.`);
} else {
  console.log(`Failed after ${minutes} minutes: ${failed.map(([script]) => script).join(', ')}.`);
  console.log(`To repeat a spec, run npx jest in ${copy}. Remove that folder afterwards.`);
  process.exitCode = 1;
}

/** @returns {string} */
function copyOfClone() {
  const folder = realpathSync(mkdtempSync(join(tmpdir(), 'lock-newest-')));
  chmodSync(folder, 0o755); // under root, the servers run as another user
  // Some specs take earlier releases from the history.
  run('git', ['clone', '--quiet', '--shared', '--no-checkout', REPOSITORY, folder]);
  const files = run('git', ['ls-files', '-z', '--cached', '--others', '--exclude-standard'], {}, REPOSITORY);
  for (const file of files.split('\0'))
    if (file && existsSync(join(REPOSITORY, file))) cpSync(join(REPOSITORY, file), join(folder, file));
  return folder;
}

/** @param {string} name @returns {string} */
function newestOf(name) {
  return run(...npmCommand(['view', name, 'dist-tags.latest'])).trim();
}

function raiseNewerSets() {
  const list = otherVersions();
  for (const set of Object.values(list.newer))
    for (const name of Object.keys(set)) set[name] = newestOf(name);
  writeFileSync(join(copy, OTHER_VERSIONS_FILE), JSON.stringify(list));
}

/**
 * Nest and the integrated packages get their newest release, even of a new major version. All other packages get the newest
 * in their range. So do those of a `newer` set, because that set tests their newest release.
 *
 * @param {string} folder
 */
function lockNewest(folder) {
  const file = join(folder, 'package.json');
  const manifest = /** @type {{ devDependencies: Record<string, string> }} */ (readJson(file));
  const integrated = Object.values(INTEGRATED_PACKAGES).flat();
  const inNewerSets = Object.values(otherVersions().newer).flatMap((set) => Object.keys(set));
  for (const name of Object.keys(manifest.devDependencies))
    if ((name.startsWith('@nestjs/') || integrated.includes(name)) && !inNewerSets.includes(name))
      manifest.devDependencies[name] = 'latest';
  // Each driver of MikroORM needs the core of exactly its version, and may be published after it.
  for (const name of Object.keys(manifest.devDependencies))
    if (/^@mikro-orm\/(?!nestjs)/.test(name))
      manifest.devDependencies[name] = newestOf('@mikro-orm/postgresql');
  writeFileSync(file, JSON.stringify(manifest));
  rmSync(join(folder, 'package-lock.json'));
  npm(
    ['install', '--package-lock-only', '--ignore-scripts', '--no-audit', '--no-fund', '--loglevel=error'],
    folder,
  );
}

function printVersions() {
  for (const name of Object.values(INTEGRATED_PACKAGES).flat()) {
    const [tested, newest] = [REPOSITORY, copy].map((clone) => testedVersions(name, clone).at(-1));
    console.log(`${name} ${newest}${newest === tested ? '' : `, instead of ${tested}`}`);
  }
}
