// Finds the transactions in an argument that no fence tracks. The guard and the adapters mark
// their own transactions here.

import { globalSlot, types } from '../../core/index.js';
import { type FoundTransaction, isObject, own, type TransactionLibrary, transactionOf } from './recognize.js';

const tracked = (globalSlot<WeakSet<object>>('trackedTransactions').value ??= new WeakSet());

/**
 * Declares that a fence tracks this transaction, with its views and savepoints. Call it while the transaction is open.
 * For a TypeORM DataSource, it covers all transactions.
 */
export function markTracked(handle: unknown): void {
  if (isObject(handle)) tracked.add(transactionOf(handle)?.root ?? handle);
}

/** Examines `value`, and if that is no transaction, its own properties. */
export function collectUntracked(value: unknown, found: FoundTransaction[]): void {
  if (!isObject(value) || examine(value, found, 'argument')) return;
  for (const name of propertiesOf(value)) examine(own(value, name), found, 'property');
}

/**
 * Returns whether `value` is a transaction, tracked or not. Nobody passes a finished transaction as an argument, but an
 * event or a request may still carry one.
 */
function examine(value: unknown, found: FoundTransaction[], place: 'argument' | 'property'): boolean {
  const transaction = transactionOf(value);
  if (!transaction) return false;
  const isProven = transaction.isProven || (place === 'argument' && transaction.hidesEnd === true);
  if (!tracked.has(transaction.root) && !tracked.has(transaction.dataSource as object))
    found.push({ ...transaction, isProven, advice: ADVICE[transaction.library] });
  return true;
}

/** Enough for an options object or a request. A larger object is data. */
const MAX_PROPERTIES = 100;
/** Remembered, so that a lookup table that is passed to many calls is counted only once. */
const tooLarge = new WeakSet();

function propertiesOf(value: object): readonly string[] {
  if (typeof value === 'function' || types.isProxy(value)) return [];
  if (Array.isArray(value) || ArrayBuffer.isView(value) || tooLarge.has(value)) return [];
  const names = Object.getOwnPropertyNames(value);
  if (names.length <= MAX_PROPERTIES) return names;
  tooLarge.add(value);
  return [];
}

const throughAdapter = (adapter: string): string =>
  `Or begin the transaction through a FencedDatabase with ${adapter}(): db.transaction(work, { requireLock: false, isolation: 'READ COMMITTED' }).`;

/** Follows the advice to begin the transaction inside the call. */
const ADVICE: Readonly<Partial<Record<TransactionLibrary, string>>> = {
  TypeORM: 'Or import DistributedLockTypeOrmModule.forRoot() for this DataSource.',
  Drizzle: throughAdapter('drizzleAdapter'),
  Knex: throughAdapter('knexAdapter'),
  Kysely: throughAdapter('kyselyAdapter'),
  MikroORM: `Begin it with em.fork().transactional(), because the identity map may have old entities. ${throughAdapter('mikroOrmAdapter')}`,
  pg: throughAdapter('pgAdapter'),
  Prisma: throughAdapter('prismaAdapter'),
  Sequelize: throughAdapter('sequelizeAdapter'),
};
