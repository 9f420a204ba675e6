// Guards a Kysely transaction, for `kyselyAdapter()`. Each builder and each view of a transaction, such as that of
// `withSchema()` or `withoutPlugins()`, sends its statements through an executor that derives from the transaction's own.

import type { AdapterOptions } from '../adapter.js';

interface CompiledQuery {
  readonly sql: string;
}

const DERIVATIONS = ['withPlugin', 'withPlugins', 'withPluginAtFront', 'withoutPlugins'] as const;

interface KyselyExecutor extends Record<
  (typeof DERIVATIONS)[number],
  (...args: unknown[]) => KyselyExecutor
> {
  executeQuery: (query: CompiledQuery, ...rest: unknown[]) => Promise<unknown>;
  stream: (query: CompiledQuery, ...rest: unknown[]) => AsyncIterable<unknown>;
  provideConnection: (...args: unknown[]) => Promise<unknown>;
}

export interface KyselyView {
  withPlugin(plugin: object): { getExecutor(): KyselyExecutor };
}

/** It changes nothing. Adding it is the one way to a view with an executor of its own and the application's plugins. */
const NO_PLUGIN = {
  transformQuery: ({ node }: { readonly node: unknown }): unknown => node,
  transformResult: ({ result }: { readonly result: unknown }): Promise<unknown> => Promise.resolve(result),
};

/** A view of `tx` whose statements go through `guard`, also after its transaction. */
export function guardedView(tx: KyselyView, guard: AdapterOptions['guard']): object {
  const view = tx.withPlugin(NO_PLUGIN);
  guardExecutor(view.getExecutor(), guard);
  return view;
}

function guardExecutor(executor: KyselyExecutor, guard: AdapterOptions['guard']): KyselyExecutor {
  // An executor calls its own methods, which must not pass the guard again.
  const copy = executor.withPlugins([]);
  for (const name of DERIVATIONS) executor[name] = (...args) => guardExecutor(copy[name](...args), guard);
  return Object.assign(executor, {
    executeQuery: async (query: CompiledQuery, ...rest: unknown[]) =>
      await guard(() => copy.executeQuery(query, ...rest), query.sql),
    async *stream(query: CompiledQuery, ...rest: unknown[]) {
      yield* guard(() => copy.stream(query, ...rest), query.sql);
    },
    provideConnection: async (...args: unknown[]) => await guard(() => copy.provideConnection(...args)),
  });
}
