// npm run build:lib: writes the files of the package into dist/. The folders in there belong to the demo and the docs.
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdirSync, readdirSync, rmSync } from 'node:fs';
import { join } from 'node:path';

const LIBRARY = join(import.meta.dirname, '..');
const DIST = join(LIBRARY, '../../dist');

/** @param {string} program @param {...string} args */
async function run(program, ...args) {
  const child = spawn(process.execPath, [join('../../node_modules', program), ...args], {
    cwd: LIBRARY,
    stdio: 'inherit',
  });
  const [code] = await once(child, 'exit');
  if (code !== 0) throw new Error(`${program} ${args.join(' ')} failed.`);
}

/** @param {'code' | 'types'} part @param {string} config */
async function build(part, config) {
  // `npm run typecheck` checks the types. An installation should not wait for that.
  await run('typescript/bin/tsc', '-p', config, '--noCheck');
  await run('rollup/dist/bin/rollup', '-c', '--silent', '--configPart', part);
}

mkdirSync(DIST, { recursive: true });
for (const entry of readdirSync(DIST, { withFileTypes: true }))
  if (entry.isFile()) rmSync(join(DIST, entry.name));
rmSync(join(LIBRARY, '.build'), { recursive: true, force: true });
await Promise.all([build('code', 'tsconfig.lib.json'), build('types', 'tsconfig.types.json')]);
