// Installs the tested versions that no lock file has. The list is in test/packages/other-versions.json.
import { readFileSync } from 'node:fs';
import { join } from 'node:path';

import { installPinned } from './pinned-packages.js';

type Versions = Readonly<Record<string, string>>;

const { older, newer } = JSON.parse(
  readFileSync(join(import.meta.dirname, '../packages/other-versions.json'), 'utf8'),
) as Record<'older' | 'newer', Record<string, Versions>>;

/** @param set a name in the list, such as `nest-10` */
export function versionsOf(set: string): Versions {
  const versions = older[set] ?? newer[set];
  if (!versions) throw new Error(`test/packages/other-versions.json has no set "${set}".`);
  return versions;
}

/** The newer releases are those that need a newer Node than the lock files do. */
export function needsNewerNode(set: string): boolean {
  return set in newer && parseInt(process.versions.node) < 22;
}

/**
 * Returns the folder whose `node_modules` has the packages of this set.
 *
 * @param prepare runs once, after the installation. All callers for one set must pass the same function.
 */
export function installVersions(set: string, prepare?: (folder: string) => void): string {
  return installPinned(set, versionsOf(set), prepare);
}
