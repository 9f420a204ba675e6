import { createHash } from 'node:crypto';
import { existsSync, mkdirSync, mkdtempSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';

import { buildSync } from 'esbuild';

import { readJson, run } from '../packaging/packed-library.js';

const REPOSITORY = join(import.meta.dirname, '../..');

export function createPaymentTableSql(dialect: string): string {
  const [json, time] = dialect === 'postgres' ? ['jsonb', 'timestamptz(3)'] : ['json', 'datetime(3)'];
  return `CREATE TABLE payment (id int PRIMARY KEY, account_id int NOT NULL, amount decimal(40, 10) NOT NULL,
    details ${json} NOT NULL, paid_at ${time} NOT NULL, serial bigint NOT NULL)`;
}

/** Works offline. Generating never runs the schema engine, but the CLI downloads one unless it is given a path. */
export function prismaGenerate(schema: string, cwd: string): void {
  run(
    process.execPath,
    [join(REPOSITORY, 'node_modules/prisma/build/index.js'), 'generate', '--no-hints', '--schema', schema],
    cwd,
    {
      PRISMA_SCHEMA_ENGINE_BINARY: process.execPath,
      CHECKPOINT_DISABLE: '1',
      PRISMA_HIDE_UPDATE_MESSAGE: '1',
    },
  );
}

/** A generated client with the models `Account` and `Payment`, as one file that also loads outside Jest. It is cached. */
export function generatedPrismaClient(provider: 'postgresql' | 'mysql', otherModels = ''): string {
  const schema = `generator client {
    provider = "prisma-client"
    output = "./generated"
    moduleFormat = "cjs"
    importFileExtension = "js"
  }
  datasource db {
    provider = "${provider}"
  }
  model Account {
    id Int @id
    balance Int
    payments Payment[]
    @@map("account")
  }
  model Payment {
    id Int @id
    accountId Int @map("account_id")
    account Account @relation(fields: [accountId], references: [id])
    amount Decimal @db.Decimal(40, 10)
    details Json
    paidAt DateTime @map("paid_at")
    serial BigInt
    @@map("payment")
  }
  ${otherModels}`;
  const { version } = readJson('node_modules/prisma/package.json');
  const cache = join(REPOSITORY, '.cache/prisma');
  const digest = createHash('sha256').update(`${version} ${schema}`).digest('hex').slice(0, 12);
  const file = join(cache, `${digest}.cjs`);
  if (existsSync(file)) return file;
  mkdirSync(cache, { recursive: true });
  const draft = mkdtempSync(`${file}-`);
  try {
    writeFileSync(join(draft, 'schema.prisma'), schema);
    prismaGenerate('schema.prisma', draft);
    buildSync({
      entryPoints: [join(draft, 'generated/client.ts')],
      outfile: join(draft, 'client.cjs'),
      bundle: true,
      platform: 'node',
      packages: 'external',
      supported: { 'dynamic-import': false },
      logLevel: 'error',
    });
    renameSync(join(draft, 'client.cjs'), file); // other workers may read it at any time
  } finally {
    rmSync(draft, { recursive: true });
  }
  return file;
}

/** The generated types exist only at run time. */
// eslint-disable-next-line @typescript-eslint/no-explicit-any
export type PrismaClient = any;

export async function prismaClientAt(url: string, dialect: string): Promise<PrismaClient> {
  const generated = await import(generatedPrismaClient(dialect === 'postgres' ? 'postgresql' : 'mysql'));
  const adapter =
    dialect === 'postgres'
      ? new (await import('@prisma/adapter-pg')).PrismaPg({ connectionString: url })
      : new (await import('@prisma/adapter-mariadb')).PrismaMariaDb(`${url}?connectTimeout=30000`);
  return new generated.PrismaClient({ adapter, transactionOptions: { timeout: 60_000, maxWait: 60_000 } });
}
