// Leaves it to the application to connect its `lazyConnect` client of ioredis. Any command of ours would connect that
// client, and the application's own `connect()` would then throw. So a copy serves us until then.

import type { RedisClient, RedisConnection } from './connection.js';

interface LazyClient extends RedisClient {
  readonly status: string;
  duplicate(): LazyClient;
  disconnect(): void;
  on(event: string, listener: () => void): unknown;
  off(event: string, listener: () => void): unknown;
}

/** A client that has waited emits one of them when the application connects or closes it. */
const ENDS_OF_WAITING = ['connecting', 'end'];

export function isWaiting(client: object): client is LazyClient {
  const { status, duplicate } = client as Partial<LazyClient>;
  return status === 'wait' && typeof duplicate === 'function';
}

/** @param adapt makes the connection for the client, and for its copy */
export function throughCopyWhileWaiting(
  client: LazyClient,
  adapt: (one: RedisClient) => RedisConnection,
): RedisConnection {
  const [own, copy] = [adapt(client), client.duplicate()];
  const standIn = adapt(copy);
  let isClosed = false;
  let pending = 0;
  const current = (): RedisConnection => (client.status === 'wait' && !isClosed ? standIn : own);
  const closeCopy = (): void => {
    isClosed = true;
    for (const event of ENDS_OF_WAITING) client.off(event, closeCopyIfIdle);
    copy.disconnect();
  };
  const closeCopyIfIdle = (): void => {
    if (!isClosed && pending === 0 && current() === own) closeCopy();
  };
  copy.on('error', () => undefined); // The commands that fail report the cause.
  for (const event of ENDS_OF_WAITING) client.on(event, closeCopyIfIdle);
  return {
    ...own,
    ...(own.isCluster && {
      masters: () => current().masters?.() ?? [],
      pipelineOnNode: (request, asked) => current().pipelineOnNode?.(request, asked),
    }),
    openSubscriber: () => current().openSubscriber?.(),
    send<T>(timeoutMs: number, command: (given: RedisClient) => Promise<T>): Promise<T> {
      if (current() === own) return own.send(timeoutMs, command);
      const reply = standIn.send(timeoutMs, command);
      pending += 1;
      return reply.finally(() => {
        pending -= 1;
        closeCopyIfIdle();
      });
    },
    close: () => Promise.resolve(closeCopy()),
  };
}
