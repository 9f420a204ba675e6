// Installs the tested versions that no lock file has, and runs specs with them. test/packages/other-versions.json lists them in sets.
import { join } from 'node:path';

import { otherVersions } from '../../scripts/tested-versions.mjs';
import { installPinned } from './pinned-packages.js';

type Versions = Readonly<Record<string, string>>;

export const OTHER_VERSIONS = otherVersions();

/** @param set a name in the list, such as `nest-10` */
export function versionsOf(set: string): Versions {
  const versions = OTHER_VERSIONS.older[set] ?? OTHER_VERSIONS.newer[set];
  if (!versions) throw new Error(`test/packages/other-versions.json has no set "${set}".`);
  return versions;
}

/**
 * Returns the folder whose `node_modules` has the packages of this set.
 *
 * @param prepare runs once, after the installation. All callers for one set must pass the same function.
 */
export function installVersions(set: string, prepare?: (folder: string) => void): string {
  return installPinned(set, versionsOf(set), prepare);
}

/**
 * Defines tests in which the releases of these sets replace the locked ones, for the library and for every other package.
 * Call it once in a file, and load all other modules inside `define`. Child processes keep the locked releases.
 */
export function describeWithVersions(sets: readonly string[], define: () => void): void {
  const releases = sets.flatMap((set) => Object.entries(versionsOf(set)));
  const title = `With ${releases.map((release) => release.join(' ')).join(', ')}`;
  const files = sets.flatMap(installModules);
  for (const { name, file } of files) jest.doMock(lockedName(name), () => jest.requireActual<object>(file));
  describe(title, () => {
    define();
    it('has replaced the locked releases', () => {
      // eslint-disable-next-line @typescript-eslint/no-require-imports
      const kept = files.filter(({ name, file }) => require(name) !== jest.requireActual(file));
      expect(kept).toEqual([]);
    });
  });
}

/** @param specs paths below `test`, without `.spec.ts` */
export function include(...specs: readonly string[]): void {
  for (const spec of specs) describe(spec, () => void jest.requireActual<object>(`../${spec}.spec`));
}

/** The other tests use libsql in the place of better-sqlite3. */
function lockedName(name: string): string {
  return name === 'better-sqlite3' ? 'libsql' : name;
}

function installModules(set: string): { name: string; file: string }[] {
  const folder = installVersions(set);
  return Object.keys(versionsOf(set)).map((name) => ({ name, file: join(folder, 'node_modules', name) }));
}
