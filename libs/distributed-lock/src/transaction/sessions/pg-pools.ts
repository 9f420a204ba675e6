// Recognises a pool of `pg`, and keeps its ended sessions from crashing the process. The guards of all ORMs share it.

import { closeCursorsWithSession } from './pg-cursors.js';

interface Emitter {
  on(event: string, listener: (client: Emitter) => void): unknown;
}

export function isPgPool(pool: unknown): boolean {
  const { connect } = (pool ?? {}) as { readonly connect?: unknown };
  return typeof connect === 'function' && 'totalCount' in (pool as object);
}

const listening = new WeakSet<object>();

/**
 * When the server ends a session, `pg` emits `error` on the client or its pool. Without a listener, that crashes the process. The next
 * statement on that client reports the failure anyway.
 */
export function tolerateEndedSessions(pool: object | undefined): void {
  if (!pool || !isPgPool(pool) || listening.has(pool)) return;
  ignoreErrors(pool as Emitter);
  (pool as Emitter).on('acquire', (client) => {
    ignoreErrors(client);
    closeCursorsWithSession(client);
  });
}

function ignoreErrors(emitter: Emitter): void {
  if (!listening.has(emitter)) emitter.on('error', () => undefined);
  listening.add(emitter);
}
