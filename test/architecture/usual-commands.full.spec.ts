// Runs Jest in a small copy of the repository that has only the root's packages, as after `npm ci`.
import { spawnSync } from 'node:child_process';
import { cpSync, mkdirSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';

import { REPOSITORY } from './repository-files.js';

let root: string;

beforeAll(() => {
  root = mkdtempSync(join(tmpdir(), 'lock-commands-'));
  const filter = (path: string) => !path.endsWith('node_modules');
  for (const path of [
    'jest.config.cjs',
    'package.json',
    'tsconfig.json',
    'scripts',
    'test/branch-coverage',
    'test/support',
    'test/packages',
  ])
    cpSync(join(REPOSITORY, path), join(root, path), { recursive: true, filter });
  for (const name of Object.keys(
    JSON.parse(readFileSync(join(root, 'package.json'), 'utf8')).devDependencies,
  )) {
    const path = join('node_modules', name);
    mkdirSync(dirname(join(root, path)), { recursive: true });
    symlinkSync(join(REPOSITORY, path), join(root, path));
  }
});
afterAll(() => rmSync(root, { recursive: true }));

function outputOf(spec: string, suite = '') {
  const file = suite ? 'test/example.both.spec.ts' : 'test/example.spec.ts';
  writeFileSync(join(root, file), spec);
  const { stdout, stderr } = spawnSync(process.execPath, ['node_modules/jest/bin/jest.js', file], {
    cwd: root,
    env: { ...process.env, TEST_SUITE: suite },
    encoding: 'utf8',
  });
  return stderr + stdout;
}

it('prefers a source to a stray JavaScript file beside it', () => {
  writeFileSync(join(root, 'test/origin.ts'), "export const origin = 'source';");
  writeFileSync(join(root, 'test/origin.js'), "export const origin = 'stray';");
  const spec = "import { origin } from './origin.js'; it('loads', () => expect(origin).toBe('source'));";
  expect(outputOf(spec)).toContain('1 passed, 0 failed');
});

it('names the command that installs a missing package', () => {
  expect(outputOf("import 'drizzle-orm/pg-core';")).toContain('node scripts/install.mjs tests matrix\n');
});

it('prints one count of skipped tests, without those of the other suite', () => {
  const spec =
    "it('runs', () => {}); describe('slow', () => { runBlockIn('matrix'); it('waits', () => {}); });";
  expect(outputOf(spec, 'short').match(/\d+ skipped/g)).toEqual(['0 skipped']);
});
