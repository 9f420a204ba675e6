/* MikroORM 7 cannot be installed beside version 6, so the tests keep it in a cache folder. */
import { join } from 'node:path';

import { buildSync } from 'esbuild';

import { installVersions } from '../support/other-versions.js';

const EXPORTS = `
  export * from '@mikro-orm/postgresql';
  export { MySqlDriver } from '@mikro-orm/mysql';
  export { MariaDbDriver } from '@mikro-orm/mariadb';
  export { Transactional } from '@mikro-orm/decorators/legacy';
  export { MikroOrmModule } from '@mikro-orm/nestjs';
`;

/** The path of one CommonJS file with all of {@link EXPORTS}, because Jest cannot load its ES modules. */
export function mikroOrm7File(): string {
  return join(installVersions('mikro-orm', bundle), 'bundle.cjs');
}

function bundle(folder: string): void {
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
}
