// The warnings about options, stores and the boot, sorted by code.

import { type Values, type WarningEntries } from './entry.js';

export const SETUP_WARNINGS = {
  // The dashboard shows only the locks of this process
  DASHBOARD_LOCAL_ONLY: {
    message: 'The dashboard shows only this process.',
    fix: ({ advice }: Values<'advice'>) => `${advice}`,
  },
  // The Redis store would notice a planned Sentinel failover too late
  FAILOVER_NOT_FOLLOWED: {
    message: ({ reason }: Values<'reason'>) =>
      `${reason}. After SENTINEL FAILOVER, the store would write to the old primary for about ten seconds, and Redis ` +
      'discards those writes. A lock can then have two owners, and a completed call can run again.',
    fix: ({ advice }: Values<'advice'>) => `${advice}`,
  },
  // A RabbitMQ message was acknowledged twice
  MESSAGE_ACKNOWLEDGED_TWICE: {
    message: ({ reason }: Values<'reason'>) => `${reason}. A message was acknowledged twice.`,
    fix:
      'Set noAck: false in the options of the transport, since Nest acknowledges by default, and leave ack() and nack() to ' +
      'RmqAckInterceptor.',
    level: 'error',
  },
  // RabbitMQ got no acknowledgement for a message, and will deliver it again
  MESSAGE_NOT_ACKNOWLEDGED: {
    message: ({ ending, reason }: Values<'ending' | 'reason'>) =>
      `RabbitMQ got no acknowledgement for a message (${ending}), and will deliver it again: ${reason}.`,
    fix: 'Make the handler @Idempotent.',
  },
  // Several providers have one decorated method, and share its ticks or records
  METHOD_IN_SEVERAL_PROVIDERS: {
    message: ({ method, providers, effect }: Values<'method' | 'providers' | 'effect'>) =>
      `${method} belongs to several providers (${providers}), which share its ${effect}.`,
    fix: ({ advice }: Values<'advice'>) => `If they do different work, give each ${advice}.`,
  },
  // A metric could not be recorded. Locks are not affected
  METRICS_INCOMPLETE: {
    message: 'Metrics are incomplete; locks are not affected.',
    fix: 'Check the registry or meter that LockMetricsModule was given.',
    level: 'error',
  },
  // A MongoDB URL names no database, so the store uses `test`
  MONGODB_DATABASE_UNNAMED: {
    message: ({ server }: Values<'server'>) =>
      `The URL of ${server} names no database, so the store uses "test". Mongoose's dbName does not apply to it.`,
    fix:
      'In a new application, name your database in the URL. In a deployed one, write /test, because another database has none ' +
      'of its locks and records. If the URL has a password and no authSource, also add authSource=admin.',
  },
  // MongoDB does not let the next owner end a crashed owner's transaction
  MONGODB_KILL_REJECTED: {
    message: ({ why }: Values<'why'>) =>
      `MongoDB rejected killSessions: ${why}. The transaction of a crashed owner blocks its key until the server ends it, ` +
      'by default after 60 to 90 seconds.',
    fix: 'Connect without serverApi.strict, to a server that allows this command.',
  },
  // This version of a driver, TypeORM, the scheduler or a queue library lacks something that the library needs
  PACKAGE_UNSUPPORTED: {
    message: ({ name, problem }: Values<'name' | 'problem'>) => `This version of ${name} ${problem}.`,
    fix: ({ name, versions }: Values<'name' | 'versions'>) => `Install ${name} ${versions}.`,
    level: 'error',
  },
  // An error of this library has failed the last attempt of a queue job
  QUEUE_JOB_LOST: {
    message: ({ id, queue, reason }: Values<'id' | 'queue' | 'reason'>) =>
      `The job ${id} of the queue "${queue}" has failed, and the queue will not try it again: ${reason}`,
    fix: ({ advice }: Values<'advice'>) => `${advice}`,
    level: 'error',
  },
  // Redis reports no eviction policy, so it may evict locks and records
  REDIS_NOT_CHECKED: {
    message: ({ address }: Values<'address'>) =>
      `Redis at ${address} could not be checked for eviction, because INFO is forbidden or missing, or omits the policy. ` +
      'If it evicts keys, a lock can have two owners, and a completed call can run again.',
    fix:
      "Add +info at the end of the user's ACL. If that is not possible or does not help, check yourself that maxmemory-policy is " +
      'noeviction, and then skip this check with allowEviction: true.',
  },
  // Redis had `appendonly yes` at an earlier boot, and has lost that setting
  REDIS_NOT_PERSISTENT: {
    message: ({ address }: Values<'address'>) =>
      `Redis at ${address} no longer has an append-only file. After a restart, finished calls and ticks run again, and ` +
      'the boot can fail.',
    fix: 'On the primary and on each replica, run CONFIG SET appendonly yes, and then CONFIG REWRITE. Without a config file, add --appendonly yes to its command.',
  },
  // A handler ended after a shutdown had closed its transport
  REPLY_NOT_SENT: {
    message: ({ handler }: Values<'handler'>) =>
      `${handler} ended after the shutdown had closed its transport, so the sender got no reply.`,
    fix: 'Let the sender retry after a timeout, and make the handler @Idempotent.',
  },
  // Process 1 has no shutdown hooks, so a deploy cuts off its calls
  SHUTDOWN_HOOKS_OFF: {
    message: ({ template }: Values<'template'>) =>
      'This is process 1, which ignores SIGTERM. So a deploy kills it during its work, and its keys ' +
      `("${template}") stay taken until their ttl expires.`,
    fix: 'Call app.enableShutdownHooks() in main.ts, and close your database in onApplicationShutdown().',
  },
  // A store is in memory, in production or in a cluster worker. No other process sees it
  STORE_IN_MEMORY: {
    message: ({ evidence, options }: Values<'evidence' | 'options'>) =>
      `${evidence}, and these stores are in memory: ${options}. No other process sees their locks and records, so each ` +
      'replica runs the same work, and a retry runs again after a restart.',
    fix: "Use a store that all processes share, such as 'postgres://localhost/shop', or 'sqlite:locks.db' on a single machine.",
  },
  // The boot waits for an unavailable store or fenced database
  STORE_LATE: {
    message: ({ reason, waitMs }: Values<'reason' | 'waitMs'>) =>
      `The boot waits up to ${waitMs} ms for a store or database. ${reason}`,
    fix: 'To wait for another time, set bootWaitMs.',
  },
} satisfies WarningEntries;
