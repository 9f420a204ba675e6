import { existsSync, readdirSync } from 'node:fs';
import { dirname, join, relative } from 'node:path';

export const REPOSITORY = dirname(dirname(import.meta.dirname));

const NOT_OURS = new Set(['node_modules', 'dist', 'coverage', '.git', '.cache', '.build']);

/** The files below a folder of the repository, by their paths from its top. */
export function pathsBelow(folder: string): string[] {
  const top = join(REPOSITORY, folder);
  return filesBelow(top)
    .map((file) => relative(REPOSITORY, file))
    .filter((path) => !path.split('/').some((name) => NOT_OURS.has(name)));
}

/** What people read; the README comes first. */
export const documents: readonly string[] = [
  'README.md',
  'CONTRIBUTING.md',
  'CHANGELOG.md',
  ...readdirSync(join(REPOSITORY, 'apps')).map((app) => `apps/${app}/README.md`),
  ...pathsBelow('docs').filter((path) => path.endsWith('.md')),
].filter((path) => existsSync(join(REPOSITORY, path)));

function filesBelow(folder: string): string[] {
  return readdirSync(folder, { recursive: true, withFileTypes: true })
    .filter((entry) => entry.isFile())
    .map((entry) => join(entry.parentPath, entry.name));
}
