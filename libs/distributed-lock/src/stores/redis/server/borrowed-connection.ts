// Wraps the application's Redis client, for connect.ts. The application's settings decide how it connects, queues and retries.

import { LockConfigInvalidError, warnOnce } from '../../../core/index.js';
import {
  rethrowSanitized,
  type ClientAdapter,
  type RedisClient,
  type RedisConnection,
} from './connection.js';
import { rejectMock } from './driver.js';
import {
  isCluster,
  mastersOf,
  newConnectionsOf,
  pipelineOnNodeOf,
  subscriberOf,
  subscriberOfCluster,
} from './ioredis-topology.js';
import { isWaiting, throughCopyWhileWaiting } from './lazy-client.js';
import { adaptNodeRedis, isNodeRedis, type NodeRedisClient } from './node-redis.js';
import { countBrokenConnections, rejectAmbiguousReply } from './resends.js';

const ADVICE =
  'Pass a client of ioredis, iovalkey or node-redis 4 or newer, or a URL: store: "redis://localhost:6379".';

/** @throws {LockConfigInvalidError} `tls` is set, and the client does not show that it uses TLS */
export function borrowedConnection(
  client: RedisClient | NodeRedisClient,
  tls: object | undefined,
): RedisConnection {
  if (Object(client) !== client)
    throw new LockConfigInvalidError(`The given Redis client is not an object. ${ADVICE}`);
  return isWaiting(client)
    ? throughCopyWhileWaiting(client, (one) => connectionOf(one, tls))
    : connectionOf(client, tls);
}

function connectionOf(client: RedisClient | NodeRedisClient, tls: object | undefined): RedisConnection {
  const { commands, hasTls, resends, ...connection } = isNodeRedis(client)
    ? adaptNodeRedis(client)
    : adaptIoredis(client);
  if (tls && !hasTls)
    throw new LockConfigInvalidError(
      'tls cannot be applied to an existing Redis client. Configure TLS on the client, and omit this option.',
    );
  const onFailure = (error: unknown): never => {
    rejectMock(client);
    return rethrowSanitized(error);
  };
  return {
    ...connection,
    isBorrowed: true,
    address: connection.isCluster ? 'the given Redis Cluster client' : 'the given Redis client',
    send<T>(_timeoutMs: number, command: (given: RedisClient) => Promise<T>): Promise<T> {
      const resendsBefore = resends.count;
      const pending = command(commands);
      if (typeof pending?.then !== 'function')
        throw new LockConfigInvalidError(`The given Redis client does not return promises. ${ADVICE}`);
      return pending.then((reply) => {
        if (resends.count !== resendsBefore) rejectAmbiguousReply(reply);
        return reply;
      }, onFailure);
    },
    close: () => Promise.resolve(),
  };
}

interface IoredisOptions {
  readonly tls?: unknown;
  readonly sentinels?: unknown;
  readonly failoverDetector?: boolean;
  readonly redisOptions?: IoredisOptions;
}

/** Also for any other client that has the commands of ioredis. */
function adaptIoredis(client: RedisClient): ClientAdapter {
  const { options } = client as { readonly options?: IoredisOptions };
  const common = {
    commands: client,
    hasTls: Boolean((options?.redisOptions ?? options)?.tls),
    resends: countBrokenConnections(client),
    checkClient: (): void => {
      requireCommands(client);
      if (options?.sentinels && !options.failoverDetector) warnOfMissedFailovers();
    },
  };
  if (!isCluster(client))
    return {
      ...common,
      openSubscriber: () => subscriberOf(client),
      sendOnNewConnection: newConnectionsOf(client),
    };
  return {
    ...common,
    isCluster: true,
    masters: () => mastersOf(client),
    pipelineOnNode: (request, asked) => pipelineOnNodeOf(client, request, asked),
    openSubscriber: () => subscriberOfCluster(client),
  };
}

function warnOfMissedFailovers(): void {
  warnOnce('FAILOVER_NOT_FOLLOWED', {
    reason: 'The given Redis client does not listen to its sentinels',
    advice:
      'Pass a redis+sentinel: URL instead of the client. Or create the client with failoverDetector: true, which shortens that time.',
  });
}

function requireCommands(client: RedisClient): void {
  const missing = (['evalsha', 'eval', 'info'] as const).find((name) => typeof client[name] !== 'function');
  if (!missing) return;
  throw new LockConfigInvalidError(
    'then' in client
      ? 'The given Redis client is a promise. Await it first.'
      : `The given Redis client has no method ${missing}(). ${ADVICE}`,
  );
}
