// Lets a cursor or a stream of `pg` close after its session has ended. `SessionWatch` and the adapters use it.
//
// `close()` of pg-cursor waits for a response, even on a broken connection. We end the sessions of stale owners, whose
// readers would then wait for ever. With some ORMs, they would also keep their slot in the pool.

import type { EventEmitter } from 'node:events';

const RESPONSE = 'readyForQuery';

const known = new WeakSet<object>();

/** @param client a client of `pg`. One of `pg-native` has no protocol object, and no cursors */
export function closeCursorsWithSession(client: object): void {
  const { connection: protocol } = client as { readonly connection?: EventEmitter };
  if (!protocol || known.has(protocol)) return;
  known.add(protocol);
  protocol.once('end', () => {
    // Only the wrappers of once() have `listener`. The client's own handler must not run.
    for (const waiting of protocol.rawListeners(RESPONSE) as (() => void)[])
      if ('listener' in waiting) setImmediate(waiting);
    protocol.on('newListener', (event: string, waiting: () => void) => {
      if (event === RESPONSE) setImmediate(waiting);
    });
  });
}
