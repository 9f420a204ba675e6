/* Only the matrix and the full suite need Prisma 8, and Jest cannot load its ES modules. So it is bundled in a cache folder. */
import { join } from 'node:path';

import { buildSync } from 'esbuild';
import type pg from 'pg';

import { installVersions } from '../support/other-versions.js';

const EXPORTS = `
  export { default as postgres } from '@prisma/orm-postgres/runtime';
  export * from '@prisma/orm-postgres/contract-builder';
`;

/** A client or a transaction. prisma-8-recipe.full.spec.ts compiles against the real types. */
// eslint-disable-next-line @typescript-eslint/no-explicit-any -- the package is installed only at run time
export type Prisma8 = any;

/** The folder whose `node_modules` has Prisma 8. */
export function prisma8Folder(): string {
  return installVersions('prisma', (folder) =>
    buildSync({
      stdin: { contents: EXPORTS, resolveDir: folder },
      outfile: join(folder, 'bundle.cjs'),
      bundle: true,
      keepNames: true,
      platform: 'node',
      target: 'node26',
      external: ['pg'],
      supported: { 'dynamic-import': false },
      logLevel: 'error',
    }),
  );
}

export async function prisma8On(pool: pg.Pool | undefined, options: object = {}): Promise<Prisma8> {
  const { postgres, defineContract, postgres15, postgresDriver } = await import(
    join(prisma8Folder(), 'bundle.cjs')
  );
  const contract = defineContract(
    { requiredCapabilities: [...postgres15, ...postgresDriver] },
    ({ field, model, type }: Prisma8) => {
      const fields = { id: field.column(type.Int()).id(), balance: field.column(type.Int()) };
      return { models: { Account: model('Account', { fields }).sql({ table: 'account' }) } };
    },
  );
  return postgres({ contract, pg: pool, verifyContractSignature: false, ...options });
}

export function executeRaw(tx: Prisma8, sql: string): Promise<unknown> {
  const template = Object.assign([sql], { raw: [sql] });
  return tx.execute(tx.raw.sql(template).affectedCount().build());
}
