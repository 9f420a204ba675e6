// Builds the library and the demo, unless their sources are unchanged since the last build.
import { createHash } from 'node:crypto';
import { existsSync, readdirSync, readFileSync, statSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { alone, CACHE, npm, readIfThere, REPOSITORY, say } from './clone.mjs';

export { REPOSITORY };

const LIBRARY_SOURCES = ['libs/distributed-lock', 'package-lock.json', 'tsconfig.json'];

/** Compiles the library, unless nothing has changed since it was compiled last. */
export function buildLibrary() {
  alone('build', () => build('library', LIBRARY_SOURCES, 'dist/index.js', 'build:lib'));
}

const APPLICATION_SOURCES = ['apps/demo-billing', ...LIBRARY_SOURCES];

/** As {@link buildLibrary}, and the billing application too. */
export function buildApplication() {
  buildLibrary();
  alone('build', () =>
    build('application', APPLICATION_SOURCES, 'dist/apps/demo-billing/main.js', 'build:app'),
  );
}

/** The compiled harness. The billing application is compiled beside it. */
export const HARNESS = 'dist/apps/demo-harness/apps/demo-harness/src';

/** As {@link buildLibrary}, and the harness of the demo too. */
export function buildDemo() {
  const sources = ['apps/demo-harness', ...APPLICATION_SOURCES];
  buildLibrary();
  alone('build', () => build('demo', sources, `${HARNESS}/main.js`, 'build:demo'));
}

/** Builds the page "Break it yourself", unless nothing has changed since. */
export function buildPage() {
  const sources = ['simulation', 'libs/distributed-lock/src', 'package-lock.json'];
  alone('build', () => build('page', sources, 'dist/break-it-yourself/index.html', 'build:page'));
}

/**
 * @param {string} name
 * @param {readonly string[]} sources
 * @param {string} product one file of the result
 * @param {string} script
 */
function build(name, sources, product, script) {
  const stamp = join(CACHE, `built-${name}`);
  const fingerprint = fingerprintOf(sources);
  if (existsSync(join(REPOSITORY, product)) && readIfThere(stamp) === fingerprint) return;
  say(`Building the ${name}`);
  npm(['run', '--silent', script]);
  writeFileSync(stamp, fingerprint);
}

/** @param {readonly string[]} paths */
function fingerprintOf(paths) {
  const hash = createHash('sha256');
  for (const file of paths.flatMap((path) => filesIn(path))) {
    hash
      .update(`${file}\0`)
      .update(readFileSync(join(REPOSITORY, file)))
      .update('\0');
  }
  return hash.digest('hex');
}

/**
 * @param {string} path
 * @returns {string[]} source files, sorted
 */
function filesIn(path) {
  if (!statSync(join(REPOSITORY, path)).isDirectory()) return [path];
  return readdirSync(join(REPOSITORY, path))
    .filter((name) => !/^(?:dist|\.build|node_modules)$|[.-]spec\.ts$/.test(name))
    .sort()
    .flatMap((name) => filesIn(join(path, name)));
}
