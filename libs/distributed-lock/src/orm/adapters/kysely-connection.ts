// Intercepts the statements on a pooled connection of Kysely, for the adapters of Kysely and MikroORM 7.

import { unwrapped, wrapMethod } from '../../core/index.js';

export interface KyselyResult {
  readonly rows: unknown[];
  readonly numAffectedRows?: bigint;
}

interface KyselyConnection {
  executeQuery(query: { readonly sql: string }, ...rest: unknown[]): Promise<KyselyResult>;
  streamQuery(query: { readonly sql: string }, ...rest: unknown[]): unknown;
}

export interface ConnectionSource {
  getExecutor(): { provideConnection<T>(use: (connection: KyselyConnection) => Promise<T>): Promise<T> };
}

/** A transaction sets the callbacks, and clears them at its end. They do not see the statements of this `executeQuery`. */
interface ConnectionHooks extends Pick<KyselyConnection, 'executeQuery'> {
  onQuery?: ((send: () => Promise<KyselyResult>, sql: string) => Promise<KyselyResult>) | undefined;
  onStream?: ((send: () => unknown, sql: string) => unknown) | undefined;
}

const byConnection = new WeakMap<KyselyConnection, ConnectionHooks>();

export function connectionHooksOf(tx: ConnectionSource): Promise<ConnectionHooks> {
  return tx.getExecutor().provideConnection((one) => Promise.resolve(byConnection.get(one) ?? addHooks(one)));
}

function addHooks(connection: KyselyConnection): ConnectionHooks {
  const hooks: ConnectionHooks = { executeQuery: unwrapped(connection, 'executeQuery') };
  wrapMethod(connection, 'executeQuery', (_, send, ...args) =>
    hooks.onQuery ? hooks.onQuery(() => send(...args), args[0].sql) : send(...args),
  );
  wrapMethod(connection, 'streamQuery', (_, send, ...args) =>
    hooks.onStream ? hooks.onStream(() => send(...args), args[0].sql) : send(...args),
  );
  byConnection.set(connection, hooks);
  return hooks;
}
