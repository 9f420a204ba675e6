// The deprecated exports of 0.1 that need TypeORM. Only applications call them, through the `/typeorm` entry point.
import type { DataSource, EntityManager } from 'typeorm';

import { LockConfigInvalidError } from '../../core/index.js';
import { warnOfContextAccessor } from '../../idempotency/index.js';
import { guardedDataSources, guardOf } from '../guard/index.js';

/**
 * The entity manager of the enclosing transaction of a guarded DataSource.
 *
 * @deprecated Use `@CurrentManager()` or `managerOf(attempt)`. Behind a queue this can be the transaction of another call.
 * @throws {LockConfigInvalidError} there is no transaction, or there are several and no `dataSource`
 */
export function transactionManager({ dataSource }: { readonly dataSource?: DataSource } = {}): EntityManager {
  warnOfContextAccessor(
    'transactionManager()',
    'a parameter @CurrentManager() manager, or managerOf(attempt)',
  );
  const sources = dataSource ? [dataSource] : guardedDataSources();
  const [transaction, another] = sources.flatMap((source) => guardOf(source)?.transactions.current() ?? []);
  if (transaction && !another) return transaction.runner.manager;
  throw new LockConfigInvalidError(
    another
      ? 'transactionManager(): transactions of several DataSources are open. Pass { dataSource }.'
      : 'transactionManager(): no transaction is open. Call it inside @Idempotent({ transactional: true }) or fencedTransaction().',
  );
}
