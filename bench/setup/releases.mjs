// Builds earlier releases from the git history, so that they can run beside the checkout.
import { execFileSync } from 'node:child_process';
import { existsSync, mkdirSync, readFileSync, renameSync, rmSync, symlinkSync } from 'node:fs';
import { join } from 'node:path';

const ROOT = join(import.meta.dirname, '../..');
/** The releases before it lack options that the benchmark's applications use. */
const OLDEST = '0.10';

const list = readFileSync(join(ROOT, 'test/compatibility/releases.ts'), 'utf8');
const COMMITS = new Map(
  [...list.matchAll(/^ +'([\d.]+)': '(\w+)',$/gm)].map(([, name, commit]) => [name, commit]),
);
const names = [...COMMITS.keys()];

/** The releases that the benchmark can run, oldest first. */
export const RELEASES = names.slice(names.indexOf(OLDEST));

/** Builds a release once, with the checkout's packages. @param {string} release @returns {string} its folder */
export function buildRelease(release) {
  const folder = join(ROOT, '.cache/builds', release);
  if (existsSync(folder)) return folder;
  console.log(`Building ${release} (once) …`);
  const unfinished = `${folder}.unfinished`;
  rmSync(unfinished, { recursive: true, force: true });
  mkdirSync(unfinished, { recursive: true });
  const archive = [
    'archive',
    COMMITS.get(release),
    'libs',
    'package.json',
    'tsconfig.json',
    'test/tsconfig.json',
  ];
  const input = execFileSync('git', archive, { cwd: ROOT, maxBuffer: 2 ** 26 });
  execFileSync('tar', ['-x', '--exclude=*.spec.ts'], { cwd: unfinished, input });
  symlinkSync(join(ROOT, 'node_modules'), join(unfinished, 'node_modules'));
  execFileSync('npm', ['run', '--silent', 'build:lib'], { cwd: unfinished, stdio: 'inherit' });
  renameSync(unfinished, folder);
  return folder;
}
