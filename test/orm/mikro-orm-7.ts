/* MikroORM 7 cannot be installed beside version 6, so the tests keep it in a cache folder. */
import { execFileSync } from 'node:child_process';
import { existsSync, mkdirSync, mkdtempSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';

import { buildSync } from 'esbuild';

const VERSION = '7.2.16';
const PACKAGES = [
  ...['core', 'postgresql', 'mysql', 'mariadb', 'decorators'].map((name) => `@mikro-orm/${name}@${VERSION}`),
  '@mikro-orm/nestjs@7.1.0',
];
const EXPORTS = `
  export * from '@mikro-orm/postgresql';
  export { MySqlDriver } from '@mikro-orm/mysql';
  export { MariaDbDriver } from '@mikro-orm/mariadb';
  export { Transactional } from '@mikro-orm/decorators/legacy';
  export { MikroOrmModule } from '@mikro-orm/nestjs';
`;

/** The path of one CommonJS file with all of {@link EXPORTS}, because Jest cannot load its ES modules. */
export function mikroOrm7File(): string {
  const file = join(import.meta.dirname, `../../node_modules/.cache/mikro-orm-${VERSION}.cjs`);
  if (existsSync(file)) return file;
  mkdirSync(dirname(file), { recursive: true });
  const folder = mkdtempSync(`${file}-`);
  try {
    writeFileSync(join(folder, 'package.json'), '{}');
    const flags = ['--no-audit', '--prefer-offline', '--ignore-scripts', '--legacy-peer-deps'];
    execFileSync('npm', ['install', '--prefix', folder, ...flags, ...PACKAGES], {
      cwd: folder,
      stdio: 'pipe',
    });
    buildSync({
      stdin: { contents: EXPORTS, resolveDir: folder },
      outfile: join(folder, 'bundle.cjs'),
      bundle: true,
      keepNames: true,
      platform: 'node',
      external: ['@nestjs/*', 'pg-native', 'reflect-metadata'],
      supported: { 'dynamic-import': false },
      logLevel: 'error',
    });
    renameSync(join(folder, 'bundle.cjs'), file); // other workers may read it at any time
  } finally {
    rmSync(folder, { recursive: true, force: true });
  }
  return file;
}
