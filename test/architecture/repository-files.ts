import { existsSync, readdirSync } from 'node:fs';
import { dirname, join, posix } from 'node:path';

export const REPOSITORY = dirname(dirname(import.meta.dirname));

const NOT_OURS = new Set(['node_modules', 'dist', 'coverage', '.git', '.cache', '.build']);

/** The files below a folder of the repository, by their paths from its top, with slashes on every system. */
export function pathsBelow(folder: string): string[] {
  return readdirSync(join(REPOSITORY, folder), { withFileTypes: true })
    .filter(({ name }) => !NOT_OURS.has(name))
    .flatMap((entry) => {
      const path = posix.join(folder, entry.name);
      if (entry.isDirectory()) return pathsBelow(path);
      return entry.isFile() ? [path] : [];
    });
}

/** What people read; the README comes first. */
export const documents: readonly string[] = [
  'README.md',
  'CONTRIBUTING.md',
  'SECURITY.md',
  'CHANGELOG.md',
  'bench/README.md',
  'libs/distributed-lock/README.md',
  'libs/distributed-lock/HOOKS.md',
  'scripts/README.md',
  'simulation/README.md',
  'test/README.md',
  ...readdirSync(join(REPOSITORY, 'apps')).map((app) => `apps/${app}/README.md`),
  ...pathsBelow('docs').filter((path) => path.endsWith('.md')),
].filter((path) => existsSync(join(REPOSITORY, path)));
