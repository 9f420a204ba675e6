// Generates and loads a Prisma client for the benchmark's invoices.
import { execFileSync } from 'node:child_process';
import { mkdirSync, writeFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { join } from 'node:path';

/** The generated client imports packages that only this folder can resolve. */
const FOLDER = join(import.meta.dirname, '../../test/packages/matrix/node_modules/.cache/bench-prisma');
const SCHEMA = `
generator client {
  provider = "prisma-client-js"
  output   = "./client"
}
datasource db {
  provider = "postgresql"
}
model Invoice {
  id     String @id
  status String
  @@map("invoice")
}
`;
/** With Prisma's default limits, the first requests can time out while they wait for a connection. */
const TRANSACTION_OPTIONS = { maxWait: 60_000, timeout: 60_000 };

const require = createRequire(import.meta.url);

/** @returns {void} */
export function generatePrismaClient() {
  const schema = join(FOLDER, 'schema.prisma');
  mkdirSync(FOLDER, { recursive: true });
  writeFileSync(schema, SCHEMA);
  // Generating needs no schema engine, but Prisma downloads one unless it is given a path.
  const env = { ...process.env, PRISMA_SCHEMA_ENGINE_BINARY: process.execPath, CHECKPOINT_DISABLE: '1' };
  const args = [require.resolve('prisma/build/index.js'), 'generate', '--no-hints', '--schema', schema];
  execFileSync(process.execPath, args, { env, stdio: 'pipe' });
}

/** @param {import('pg').Pool} pool @returns {object} */
export function prismaClientOn(pool) {
  const { PrismaPg } = require('@prisma/adapter-pg');
  const { PrismaClient } = require(join(FOLDER, 'client'));
  return new PrismaClient({ adapter: new PrismaPg(pool), transactionOptions: TRANSACTION_OPTIONS });
}
