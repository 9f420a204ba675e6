// Guards the Kysely transaction on which MikroORM 7 runs, for `mikroOrmAdapter()`. MikroORM sends compiled queries,
// which no plugin sees, and each savepoint is a new object. All of them share only the connection.

import type { AdapterOptions, AdapterQuery } from '../adapter.js';
import { closeThrough, type KyselyResult, rawQuery } from './kysely.js';
import { discardNextRelease } from './pool-hooks.js';

type Statement = [query: { readonly sql: string }, ...rest: unknown[]];

interface KyselyConnection {
  executeQuery: (...args: Statement) => Promise<KyselyResult>;
  streamQuery: (...args: Statement) => unknown;
}

export interface ControlledTransaction {
  readonly isCommitted: boolean;
  readonly isRolledBack: boolean;
  rollback: () => { execute(): Promise<void> };
  getExecutor(): {
    provideConnection<T>(use: (connection: KyselyConnection) => Promise<T>): Promise<T>;
  };
}

/** Runs `work` in a transaction that Kysely has begun. The caller ends it afterwards. */
export async function guardingKysely(
  trx: ControlledTransaction,
  findPool: () => Promise<object | undefined>,
  { guard, closeWith }: AdapterOptions,
  work: (query: AdapterQuery) => Promise<void>,
): Promise<void> {
  const connection = await trx.getExecutor().provideConnection((given) => Promise.resolve(given));
  const { executeQuery, streamQuery } = connection;
  connection.executeQuery = async (...args) =>
    await guard(() => executeQuery.apply(connection, args), args[0].sql);
  connection.streamQuery = (...args) => guard(() => streamQuery.apply(connection, args), args[0].sql);
  // Kysely would return the connection to its pool, even though the guard has rejected the ROLLBACK.
  const { rollback } = trx;
  trx.rollback = () => guard(rollback, 'ROLLBACK');
  const query = rawQuery({ executeQuery: executeQuery.bind(connection) });
  closeWith?.(() => closeThrough(query));
  let ending = 'rollback';
  try {
    await work(query);
    ending = 'commit';
  } finally {
    trx.rollback = rollback;
    // Work that still runs stays guarded until Kysely ends the transaction. From then on, Kysely rejects it.
    const guarded = connection.executeQuery;
    connection.executeQuery = async (...args) => {
      if (args[0].sql !== ending && args[0].sql !== 'rollback') return guarded(...args);
      try {
        return await Object.assign(connection, { executeQuery, streamQuery }).executeQuery(...args);
      } catch (error) {
        const pool = args[0].sql === 'rollback' && (await findPool());
        if (pool) discardNextRelease(pool);
        throw error;
      }
    };
  }
}
