// The manual and the demo of the last release, as their reader has them after the upgrade steps.
import { execFileSync } from 'node:child_process';
import { mkdtempSync, readFileSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

import { COMMITS, LAST_RELEASE, REPOSITORY } from './releases.js';
import { UPGRADE_STEPS } from './upgrade-steps.js';

const PARTS = ['README.md', 'docs', 'apps/demo-billing/src'];

const git = (...args: string[]) => execFileSync('git', args, { cwd: REPOSITORY, maxBuffer: 2 ** 26 });

/** Writes them into a temporary folder, which the caller removes. */
export function upgradedManual(steps = UPGRADE_STEPS) {
  const commit = COMMITS[LAST_RELEASE];
  const root = mkdtempSync(join(tmpdir(), 'lock-manual-'));
  execFileSync('tar', ['-x'], { cwd: root, input: git('archive', commit, ...PARTS) });
  const paths = String(git('ls-tree', '-r', '--name-only', commit, ...PARTS)).split('\n');
  const read = (path: string) => readFileSync(join(root, path), 'utf8');
  const usedSteps = new Set<string>();
  for (const path of paths.filter((each) => /\.(?:md|ts)$/.test(each)))
    for (const step of steps) {
      const before = read(path);
      const after = step.apply(before, path);
      if (after === before) continue;
      usedSteps.add(step.title);
      writeFileSync(join(root, path), after);
    }
  return { root, read, usedSteps, paths, pages: paths.filter((path) => path.endsWith('.md')) };
}
