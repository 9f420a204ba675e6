import { execFileSync } from 'node:child_process';
import { copyFileSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { homedir } from 'node:os';
import { join } from 'node:path';

const ROOT = join(__dirname, '../..');
const VENDURE = '@vendure/core@3.8.2';

/** Installs Vendure and the packed library outside the repository, and compiles the recipe there. Later runs reuse the folder. */
export function installVendure(): string {
  const folder = join(homedir(), '.cache/nestjs-distributed-lock-vendure');
  const run = (cwd: string, program: string, ...args: string[]) =>
    execFileSync(program, args, { cwd, stdio: ['ignore', 'inherit', 'inherit'] });
  mkdirSync(folder, { recursive: true });
  writeFileSync(join(folder, 'package.json'), '{ "private": true }');
  const { name, version } = JSON.parse(readFileSync(join(ROOT, 'package.json'), 'utf8'));
  run(ROOT, 'npm', 'pack', '--loglevel=error', '--pack-destination', folder);
  const quietly = ['--ignore-scripts', '--no-audit', '--no-fund', '--loglevel=error'];
  run(folder, 'npm', 'install', ...quietly, VENDURE, 'pg@8', 'ioredis@5', `./${name}-${version}.tgz`);

  const recipe = readFileSync(join(ROOT, 'docs/reference/vendure.md'), 'utf8');
  writeFileSync(join(folder, 'plugin.ts'), /```typescript\n([^]*?)```/.exec(recipe)![1]!);
  copyFileSync(join(__dirname, 'replica.cjs'), join(folder, 'replica.cjs'));
  const flags =
    '--strict --skipLibCheck --experimentalDecorators --emitDecoratorMetadata --module nodenext --target es2022 --types node';
  run(folder, join(ROOT, 'node_modules/.bin/tsc'), ...flags.split(' '), 'plugin.ts');
  return folder;
}
