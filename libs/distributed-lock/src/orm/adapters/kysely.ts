// The Kysely adapter. Applications pass it to `FencedDatabase`.

import { randomUUID } from 'node:crypto';

import {
  type AdapterOptions,
  type AdapterQuery,
  hasMethod,
  sqlOf,
  type TransactionAdapter,
  wrongClient,
} from '../adapter.js';
import { isMysqlPool, isPgPool, tolerateEndedSessions } from './driver-connections.js';
import { isWrite, type KyselyNode, outlineOf } from './kysely-statements.js';

interface KyselyBuilder<Tx> {
  setIsolationLevel(level: string): KyselyBuilder<Tx>;
  execute(work: (tx: Tx) => Promise<void>): Promise<unknown>;
}

interface KyselyTransaction {
  withPlugin(plugin: object): KyselyTransaction;
  withoutPlugins(): KyselyTransaction;
  executeQuery(...args: unknown[]): Promise<{ readonly rows: unknown[]; readonly numAffectedRows?: bigint }>;
}

/**
 * Runs fenced transactions with Kysely.
 *
 * @param pool the `pg` or `mysql2` pool of the dialect. Kysely does not handle its errors, so a session that
 *   the server ends would crash the process
 *
 * @example
 * const { Kysely, PostgresDialect } = await import('kysely');
 * const adapter = kyselyAdapter(new Kysely({ dialect: new PostgresDialect({ pool }) }), pool);
 */
export function kyselyAdapter<Tx>(
  db: { transaction(): KyselyBuilder<Tx> },
  pool: object,
): TransactionAdapter<Tx> {
  if (!hasMethod(db, 'withoutPlugins') || !(isPgPool(pool) || isMysqlPool(pool)))
    throw wrongClient('kyselyAdapter', 'a Kysely instance, and the pg or mysql2 pool of its dialect');
  // Kysely hides the connection, so our statements cannot request text format, and pg corrupts binary tokens.
  if ((pool as { readonly options?: { readonly binary?: boolean } }).options?.binary)
    throw wrongClient('kyselyAdapter', 'a pg pool without binary: true');
  tolerateEndedSessions(pool);
  return {
    async transaction({ isolation, guard }, work): Promise<void> {
      const builder = isolation
        ? db.transaction().setIsolationLevel(isolation.toLowerCase())
        : db.transaction();
      await builder.execute((given) => {
        const tx = given as KyselyTransaction;
        return work(withGuard(tx, guard) as Tx, rawQuery(tx.withoutPlugins()));
      });
    },
  };
}

function withGuard(tx: KyselyTransaction, guard: AdapterOptions['guard']): KyselyTransaction {
  const view = tx.withPlugin({
    transformQuery: ({ node }: { readonly node: KyselyNode }) =>
      isWrite(node) ? guard(() => node, undefined, 'write') : guard(() => node, outlineOf(node)),
    transformResult: ({ result }: { readonly result: unknown }) => Promise.resolve(result),
  });
  // Plugins do not see a query that was compiled earlier.
  view.executeQuery = async (...args) => await guard(() => tx.executeQuery(...args), sqlOf(args[0]));
  return view;
}

function rawQuery(tx: KyselyTransaction): AdapterQuery {
  return async (sql, parameters) => {
    // The shape of CompiledQuery.raw(). Importing that would make Kysely a dependency.
    const query = { kind: 'RawNode', sqlFragments: [sql], parameters: [] };
    const result = await tx.executeQuery({ sql, parameters, query, queryId: { queryId: randomUUID() } });
    return { rows: result.rows, affectedRows: Number(result.numAffectedRows ?? 0) };
  };
}
