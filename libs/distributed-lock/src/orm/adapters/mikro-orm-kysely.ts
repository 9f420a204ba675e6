// Guards the Kysely transaction on which MikroORM 7 runs, for `mikroOrmAdapter()`. MikroORM sends compiled queries,
// which no plugin sees, and each savepoint is a new object. All of them share only the connection.

import type { AdapterOptions, AdapterQuery } from '../adapter.js';
import { connectionHooksOf, type ConnectionSource } from './kysely-connection.js';
import { closeThrough, rawQuery } from './kysely.js';
import { discardNextRelease } from './pool-hooks.js';

export interface ControlledTransaction extends ConnectionSource {
  readonly isCommitted: boolean;
  readonly isRolledBack: boolean;
  rollback: () => { execute(): Promise<void> };
}

/** Runs `work` in a transaction that Kysely has begun. The caller ends it afterwards. */
export async function guardingKysely(
  trx: ControlledTransaction,
  findPool: () => Promise<object | undefined>,
  { guard, closeWith, markPooled }: AdapterOptions,
  work: (query: AdapterQuery) => Promise<void>,
): Promise<void> {
  const hooks = await connectionHooksOf(trx);
  hooks.onQuery = async (send, sql) => await guard(send, sql);
  hooks.onStream = guard;
  // Kysely would return the connection to its pool, even though the guard has rejected the ROLLBACK.
  const { rollback } = trx;
  trx.rollback = () => guard(rollback, 'ROLLBACK');
  const query = rawQuery(hooks);
  closeWith?.(() => closeThrough(query));
  markPooled?.();
  let ending = 'rollback';
  try {
    await work(query);
    ending = 'commit';
  } finally {
    trx.rollback = rollback;
    // Work that still runs stays guarded until Kysely ends the transaction. From then on, Kysely rejects it.
    hooks.onQuery = async (send, sql) => {
      if (sql !== ending && sql !== 'rollback') return await guard(send, sql);
      hooks.onQuery = hooks.onStream = undefined;
      try {
        return await send();
      } catch (error) {
        const pool = sql === 'rollback' && (await findPool());
        if (pool) discardNextRelease(pool);
        throw error;
      }
    };
  }
}
