/*
 * The newest stable releases of the drivers and ORMs of which the lock files have an older one. Some need a newer Node
 * than the repository does, so they are installed in a cache folder. Compare them with `npm view` before a release.
 */
import { execFileSync } from 'node:child_process';
import { createHash } from 'node:crypto';
import { existsSync, mkdirSync, mkdtempSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';

import { buildSync } from 'esbuild';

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
  const folder = installed();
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

function installed(): string {
  const manifest = JSON.stringify({ dependencies: RELEASES });
  const digest = createHash('sha256').update(manifest).digest('hex').slice(0, 12);
  const folder = join(import.meta.dirname, `../../node_modules/.cache/newest-${digest}`);
  if (existsSync(folder)) return folder;
  mkdirSync(dirname(folder), { recursive: true });
  const draft = mkdtempSync(`${folder}-`);
  try {
    writeFileSync(join(draft, 'package.json'), manifest);
    const flags = ['--no-audit', '--ignore-scripts', '--legacy-peer-deps'];
    execFileSync('npm', ['install', '--prefix', draft, ...flags], { cwd: draft, stdio: 'pipe' });
    for (const name of ES_MODULES)
      buildSync({
        absWorkingDir: draft,
        entryPoints: [name],
        outfile: fileOf(draft, name),
        bundle: true,
        platform: 'node',
        supported: { 'dynamic-import': false },
        logLevel: 'error',
      });
    renameSync(draft, folder);
  } catch (error) {
    if (!existsSync(folder)) throw error; // otherwise another worker was faster
  } finally {
    rmSync(draft, { recursive: true, force: true });
  }
  return folder;
}
