/*
 * The newest stable releases of the drivers and ORMs of which the lock files have an older one. Some need a newer Node
 * than the repository does, so they are installed in a cache folder. Compare them with `npm view` before a release.
 */
import { join } from 'node:path';

import { buildSync } from 'esbuild';

import { installPinned } from '../support/pinned-packages.js';

const RELEASES = {
  'better-sqlite3': '13.2.0',
  ioredis: '6.2.0',
  kysely: '0.29.10',
  'kysely-postgres-js': '5.0.1',
  postgres: '4.4.0',
};
type Name = keyof typeof RELEASES;

/** Jest cannot load these, so each gets a CommonJS bundle. */
const ES_MODULES: readonly string[] = ['kysely', 'kysely-postgres-js', 'postgres'];
const NEED_NODE_22: readonly string[] = ['better-sqlite3', 'kysely', 'kysely-postgres-js'];

/**
 * Defines tests in which these releases replace the locked ones, for the library and for every other package. Call it
 * once in a file, and load all other modules inside `define`. Child processes keep the locked releases.
 */
export function describeWithNewest(names: readonly Name[], define: () => void): void {
  const title = `With ${names.map((name) => `${name} ${RELEASES[name]}`).join(', ')}`;
  if (parseInt(process.versions.node) < 22 && names.some((name) => NEED_NODE_22.includes(name))) {
    it.todo(`${title}: needs Node 22`);
    return;
  }
  const folder = installPinned('newest', RELEASES, bundleEsModules);
  const loaded = new Set<Name>();
  for (const name of names)
    // The other tests use libsql in the place of better-sqlite3.
    jest.doMock(name === 'better-sqlite3' ? 'libsql' : name, () => {
      loaded.add(name);
      return jest.requireActual<object>(fileOf(folder, name));
    });
  describe(title, () => {
    define();
    it('has replaced the locked releases', () => {
      for (const name of names) require(name); // eslint-disable-line @typescript-eslint/no-require-imports
      expect(loaded).toEqual(new Set(names));
    });
  });
}

/** @param specs paths below `test`, without `.spec.ts` */
export function include(...specs: readonly string[]): void {
  for (const spec of specs) describe(spec, () => void jest.requireActual<object>(`../${spec}.spec`));
}

function fileOf(folder: string, entry: string): string {
  if (ES_MODULES.includes(entry)) return join(folder, `${entry}.cjs`);
  return join(folder, 'node_modules', entry);
}

function bundleEsModules(folder: string): void {
  for (const name of ES_MODULES)
    buildSync({
      absWorkingDir: folder,
      entryPoints: [name],
      outfile: fileOf(folder, name),
      bundle: true,
      platform: 'node',
      supported: { 'dynamic-import': false },
      logLevel: 'error',
    });
}
