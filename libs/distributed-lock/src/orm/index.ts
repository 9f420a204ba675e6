export { RolledBackAtCommitError } from '../sql/fence/index.js';
export { SessionEndedError } from '../sql/transaction/index.js';
export type { TransactionAdapter } from './adapter.js';
export {
  FencedTransactionalAdapter,
  type FencedTransactionalAdapterOptions,
  type FencedTransactionalOptions,
} from './cls-adapter.js';
export { drizzleAdapter, type DrizzleTransaction } from './drizzle.js';
export {
  type DatabaseTransactionOptions,
  FencedDatabase,
  type FencedDatabaseOptions,
} from './fenced-database.js';
export { kyselyAdapter } from './kysely.js';
export { mysql2Adapter } from './mysql2.js';
export { pgAdapter } from './pg.js';
export { prismaAdapter } from './prisma.js';
