// Installs the packages that a command needs. The root package has those of the build, the demo and the unit tests.
// The others are in the private packages of test/packages, and are linked into the root's node_modules. See ADR 42.
import { existsSync, lstatSync, mkdirSync, rmSync, symlinkSync, unlinkSync, writeFileSync } from 'node:fs';
import { basename, dirname, join, posix, relative } from 'node:path';
import { alone, npm, readIfThere, REPOSITORY, say } from './clone.mjs';

/** The folders of test/packages, and what needs each. */
export const PACKAGE_SETS = {
  tests: 'npm test',
  matrix: 'the tests of other ORMs, transports and bundlers',
  checks: 'the linter and the formatter',
  docs: 'the documentation site',
};

/** @typedef {keyof typeof PACKAGE_SETS} PackageSet */

/** @param {...PackageSet} sets installed in addition to the root's packages */
export function installDependencies(...sets) {
  alone('installation', () => {
    install(REPOSITORY, 'the library and the demo');
    // When npm removes the link to typescript-4.9, it also removes the root's `tsc`.
    linkIntoRoot(REPOSITORY);
    for (const set of sets) {
      const folder = join(REPOSITORY, 'test/packages', set);
      install(folder, PACKAGE_SETS[set]);
      removeCopiesOfRootPackages(folder);
      linkIntoRoot(folder);
    }
  });
}

/**
 * The command that installs the packages which an error names, if they are missing and belong to test/packages.
 *
 * @param {string} error
 * @returns {string | undefined}
 */
export function installCommandFor(error) {
  const quoted = new Set(error.match(/(?<=['"])(?:@[\w.-]+\/)?[\w.-]+(?=['"/])/g));
  const missing = Object.keys(PACKAGE_SETS).filter((set) =>
    declaredIn(lockOf(join(REPOSITORY, 'test/packages', set))).some(
      (path) => quoted.has(posix.relative('node_modules', path)) && !existsSync(join(REPOSITORY, path)),
    ),
  );
  if (missing.length === 0) return undefined;
  // A spec stops at its first missing package, and may need more.
  return `node scripts/install.mjs ${[...new Set(['tests', 'matrix', ...missing])].join(' ')}`;
}

/** @param {string} folder @param {string} purpose */
function install(folder, purpose) {
  if (isInstalled(folder) && isLinked(folder)) return;
  say(`Installing the packages of ${purpose}, with npm ci`);
  // No package needs its install script, and the root's would build the library for commands that do not use it.
  npm(['ci', '--include=dev', '--ignore-scripts', '--no-audit', '--no-fund', '--loglevel=error'], folder);
}

/**
 * Prisma's adapter depends on `pg`, and recognizes a pool with `instanceof`. So it must load the same copy as the tests.
 * An optional dependency goes in any version: `@avallone-io/rls` brings Nest 9, which its neighbours would load too.
 *
 * @param {string} folder
 */
function removeCopiesOfRootPackages(folder) {
  const [root, own] = [lockOf(REPOSITORY), lockOf(folder)];
  for (const path of declaredIn(root))
    if (own[path]?.optional || own[path]?.version === root[path]?.version)
      rmSync(join(folder, path), { recursive: true, force: true });
}

/**
 * `npm install` in the root removes the links, and with them the nested dependencies of their targets. So a folder
 * without its links must be installed again.
 *
 * @param {string} folder
 */
function isLinked(folder) {
  return declaredIn(lockOf(folder)).every((path) => existsSync(join(REPOSITORY, path)));
}

/** @param {string} folder */
function linkIntoRoot(folder) {
  const lock = lockOf(folder);
  for (const path of declaredIn(lock)) {
    link(join(folder, path), join(REPOSITORY, path));
    for (const [program, file] of Object.entries(lock[path]?.bin ?? {}))
      linkProgram(join(folder, path, file), join(REPOSITORY, 'node_modules/.bin', basename(program)));
  }
}

/** Leaves alone what the root has installed under the same name. @param {string} target @param {string} path */
function link(target, path) {
  if (existsSync(path)) return;
  if (lstatSync(path, { throwIfNoEntry: false })) unlinkSync(path); // a link whose target is gone
  mkdirSync(dirname(path), { recursive: true });
  // On Windows, any other link needs an administrator. Other systems ignore the type.
  symlinkSync(relative(dirname(path), target), path, 'junction');
}

/** Like npm, this writes a batch file on Windows, which cannot run a link to a script. @param {string} script @param {string} path */
function linkProgram(script, path) {
  if (process.platform !== 'win32') return link(script, path);
  if (!existsSync(`${path}.cmd`))
    writeFileSync(`${path}.cmd`, `@node "%~dp0${relative(dirname(path), script)}" %*\r\n`);
}

/** @param {Record<string, LockedPackage>} lock @returns the paths of the packages that its manifest names */
function declaredIn(lock) {
  return Object.keys(lock['']?.devDependencies ?? {}).map((name) => `node_modules/${name}`);
}

/** @param {string} folder */
function lockOf(folder) {
  return packagesIn(join(folder, 'package-lock.json'));
}

/**
 * Compares what is installed with what the lock requires, rather than dates: a checkout renews those. Optional packages
 * may be missing: they are for other systems.
 *
 * @param {string} folder
 */
function isInstalled(folder) {
  const wanted = lockOf(folder);
  const installed = packagesIn(join(folder, 'node_modules', '.package-lock.json'));
  return Object.entries(wanted)
    .filter(([path]) => path.startsWith('node_modules/'))
    .every(([path, { version, optional, devOptional }]) =>
      path in installed ? installed[path]?.version === version : (optional ?? devOptional),
    );
}

/**
 * @typedef {object} LockedPackage
 * @property {string} [version]
 * @property {boolean} [optional]
 * @property {boolean} [devOptional]
 * @property {Record<string, string>} [bin]
 * @property {Record<string, string>} [devDependencies]
 */

/**
 * @param {string} lockFile
 * @returns {Record<string, LockedPackage>}
 */
function packagesIn(lockFile) {
  const text = readIfThere(lockFile) || '{ "packages": {} }';
  const lock = /** @type {{ packages: Record<string, LockedPackage> }} */ (JSON.parse(text));
  return lock.packages;
}
