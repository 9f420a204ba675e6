// The warnings about idempotent calls, sorted by code.

import type { Values, WarningEntries } from './entry.js';

export const IDEMPOTENCY_WARNINGS = {
  // An after-commit hook of an idempotent call has thrown. The call has succeeded, and no retry runs its hooks
  AFTER_COMMIT_HOOK_FAILED: {
    message: ({ reason }: Values<'reason'>) =>
      `An after-commit hook of an idempotent call has failed: ${reason}. The transaction is committed, and returns its ` +
      'result. Later hooks did not run, and a retry runs none.',
    fix: 'Handle the error in the hook.',
  },
  // A request's credentials name no user, so a retry with a new cookie or token is rejected
  CALLER_UNIDENTIFIED: {
    message: ({ method }: Values<'method'>) =>
      `${method} was called with credentials that identify no caller. A retry with a new cookie or token will be rejected ` +
      'instead of replayed.',
    fix:
      "Set forRoot({ idempotency: { caller } }) to a function that returns the user's id from the request, or to 'anybody' if " +
      'there is no authentication.',
  },
  // A call reported `not-started`, and then a parallel branch of it started work
  CALL_AFTER_NOT_STARTED: {
    message: ({ call }: Values<'call'>) =>
      `The idempotent call ${call} reported not-started, and then made another locked or idempotent call, as a branch of ` +
      'Promise.all() can. Its client was told that nothing had happened, and a retry makes that call again.',
    fix:
      'Await its calls one after another, or set onlyDelegates: false. If a queue started the later call for another ' +
      'caller, wrap the queue where it is made: keepContext(queue).',
  },
  // A call may hang: it has run for ten times its `leaseMs`, and for five minutes unless it is transactional
  CALL_OVERDUE: {
    message: ({ label, key, duration }: Values<'label' | 'key' | 'duration'>) =>
      `The call "${key}" (${label}) still runs after ${duration}. It keeps its record, so no retry can run.`,
    fix: ({ command }: Values<'command'>) =>
      'If it hangs, as on a dead connection, restart this process. To end such calls automatically, add @Locked with ' +
      `maxHoldMs. If the call needs this long, raise its leaseMs. Its state: ${command}`,
  },
  // `idempotentRoutes` cannot protect a request that has a key, so its retry runs again
  CLIENT_KEY_IGNORED: {
    message: ({ method, reason }: Values<'method' | 'reason'>) =>
      `${method} ignored the idempotency key of a request, because ${reason}. A retry runs it again.`,
    fix: ({ advice }: Values<'advice'>) =>
      `If that is safe, as for a login, write @SkipIdempotency() on it. Otherwise ${advice}.`,
  },
  // A stored response sets a cookie, which a retry does not get
  COOKIE_NOT_REPLAYED: {
    message: ({ method }: Values<'method'>) =>
      `The response of ${method} sets a cookie. Cookies are never stored, so a retry does not get one that the handler has set.`,
    fix:
      'If the client needs the cookie and the route is safe to run again, as a login is, write @SkipIdempotency() on it, in ' +
      'place of any @Idempotent.',
  },
  // An error was stored, so each call with its key gets it until `retentionMs` has passed
  ERROR_STORED: {
    message: ({ method, problem }: Values<'method' | 'problem'>) =>
      `${method} ${problem}. Every call with that key gets this ` +
      'error until retentionMs has passed, even if its cause is gone.',
    fix: ({ advice }: Values<'advice'>) => `${advice}`,
  },
  // After a step, data has `$: 'undefined'`, so calls with different data can get one result
  FINGERPRINT_INCOMPLETE: {
    message: ({ subject }: Values<'subject'>) =>
      `The data of ${subject} has an object with the property $: 'undefined'. A fingerprint ignores the other properties of ` +
      'such an object, so calls that differ only in them count as one call, and get the same result.',
    fix: 'Have the sender rename or omit the property $.',
  },
  // A read did not use the call's transaction, so it misses the call's writes
  READ_BYPASSED_TRANSACTION: {
    message: ({ operation }: Values<'operation'>) =>
      `${operation} went past the transaction of its idempotent call, so it misses the writes of that call. It also needs a ` +
      'second connection, so concurrent calls can exhaust the pool.',
    fix:
      'Read through the parameter `@CurrentManager() manager`, or the argument in attempt.transaction(). Emit events after the ' +
      'call, to idempotent listeners, because a replay emits them again. ' +
      "TypeORM's preload() ignores the transaction of its manager, so use findOneBy() and merge(). " +
      'If a queue started this for another caller, wrap the queue where it is made: keepContext(queue).',
  },
  // The idempotency store has lost its records, so retries of earlier calls run again
  RECORDS_LOST: {
    message: ({ seconds }: Values<'seconds'>) =>
      `The idempotency store has lost its records within the last ${seconds} s. It has evicted keys, was flushed, or restarted without ` +
      'persistence. A retry of a call that completed before then runs again, so check for duplicates.',
    fix: 'To prevent this, give the records a Redis server of their own with "maxmemory-policy noeviction" and "appendonly yes", or store them in SQL.',
    level: 'error',
  },
  // `LockTesting.resetDatabase()` cannot delete the records of an earlier test
  RECORDS_NOT_RESET: {
    message: ({ store }: Values<'store'>) =>
      `LockTesting.resetDatabase() cannot delete the records in ${store}, so a test may get the response of an earlier one.`,
    fix: 'Keep them in memory: overrideProvider(LockService).useValue(LockTesting.install()).',
  },
  // The store's user may not write records, so idempotent calls will fail
  RECORDS_NOT_WRITABLE: {
    message: ({ reason }: Values<'reason'>) => `Idempotent calls will fail. ${reason}`,
    fix: 'Allow this user the keys and commands of the records, or set idempotency.store.',
  },
  // A response was sent but not stored, so a retry may get another one
  RESPONSE_NOT_STORED: {
    message: ({ method, reason }: Values<'method' | 'reason'>) =>
      `${method} has sent its response, but it was not stored, so a retry may get a different one: ${reason}.`,
    fix: 'Check the idempotency store.',
  },
  // A result cannot be stored, so a retry gets `IDEMPOTENCY_RESULT_OMITTED`
  RESULT_NOT_STORED: {
    message: ({ method, subject, reason }: Values<'method' | 'subject' | 'reason'>) =>
      `${method} is done, and its ${subject} cannot be stored: ${reason} A retry runs nothing, and gets ` +
      'IDEMPOTENCY_RESULT_OMITTED.',
    fix: 'Return a value that can be stored.',
  },
  // A call was rejected, because the stored result belongs to another user, tenant, key or path
  RESULT_OF_OTHER_CALL: {
    message: ({ label, whose }: Values<'label' | 'whose'>) =>
      `A call of ${label} was rejected with IDEMPOTENCY_KEY_REUSED, because its record has ${whose}.`,
    fix: ({ advice }: Values<'advice'>) => `${advice}`,
  },
  // The application stopped before the store had confirmed a result. A retry may run again
  RESULT_UNCONFIRMED: {
    message: ({ label, key }: Values<'label' | 'key'>) =>
      `The call "${key}" (${label}) is done, but the application stopped before the store had confirmed its result. A retry ` +
      "may treat the call as crashed. It then stops, or runs again with onCrash: 'rerun'.",
    fix: 'Check this call for a duplicate. If the store uses your own client, close that only in a shutdown hook of Nest.',
    level: 'error',
  },
  // An idempotent route returns a slow stream, whose chunks reach the client late
  STREAM_HELD_BACK: {
    message: ({ method }: Values<'method'>) =>
      `${method} returned a stream, which is held back to store it. The client gets nothing until the stream ends or exceeds maxResultBytes.`,
    fix:
      'To send each chunk at once, write @SkipIdempotency() on the route, in place of any @Idempotent. A retry then runs it ' +
      'again, so move its effects into an @Idempotent method of a service.',
  },
  // The store is unavailable, and calls with `onUnavailable: 'run'` run without a record
  RUNNING_UNPROTECTED: {
    message: ({ label, reason }: Values<'label' | 'reason'>) =>
      `Calls with onUnavailable: 'run', such as ${label}, run without a record, so their retries and duplicates run ` +
      `again. The idempotency store is unavailable: ${reason}.`,
    fix: 'Check the server, its password and its free space. Protection returns by itself.',
    level: 'error',
  },
  // Two versions of a route have the same path, so one can replay the other's response
  VERSIONS_SHARE_RECORDS: {
    message: ({ methods, route }: Values<'methods' | 'route'>) =>
      `${methods} are versions of ${route}, and share their records. A user who sends the same key and data to two ` +
      'versions gets the first response twice.',
    fix:
      'If each version must run, give each newer handler its own name: @Idempotent({ name }), with required: false if clients ' +
      'may omit the key. Retries of its requests from before that change run again.',
  },
  // A write did not use the call's transaction, so a retry would repeat it
  WRITE_BYPASSED_TRANSACTION: {
    message: ({ operation }: Values<'operation'>) =>
      `${operation} went past the transaction of its idempotent call. If the call fails, the write stays, and the next ` +
      'attempt does it again.',
    fix:
      'Write through the parameter `@CurrentManager() tx`, or the argument in attempt.transaction(). If a queue started this for another caller, wrap the queue where ' +
      'it is made: keepContext(queue).',
  },
  // A transactional call may write in an outer transaction, whose rollback keeps the record
  WRITE_IN_OLDER_TRANSACTION: {
    message:
      'A statement of a transactional idempotent call may write in a transaction that began before the call. A rollback would ' +
      'undo the write and keep the record.',
    fix: 'Remove the outer transaction, and write through the manager of the call. Or omit the option transactional.',
  },
  // A write inside the call has its own lock or transaction, so a retry would repeat it
  WRITE_IN_OWN_TRANSACTION: {
    message: ({ table }: Values<'table'>) =>
      `A write to ${table} went past the transaction of its idempotent call, because it has a lock or a transaction of its ` +
      'own. If the call fails, the write stays, and the next attempt does it again.',
    fix:
      'To prevent that, take the lock around the call, and write through the manager of the call. Remove the inner lock ' +
      'or transaction. If a queue started this for ' +
      'another caller, wrap the queue where it is made: keepContext(queue).',
  },
  // A write was sent after its call had rolled back, so a retry would repeat it
  WRITE_OUTLIVED_TRANSACTION: {
    message: ({ operation }: Values<'operation'>) =>
      `${operation} was started by an idempotent call, and was sent after the transaction of that call had failed. The write ` +
      'stays, and the next attempt does it again.',
    fix:
      'Await it inside the call, and send it through the parameter `@CurrentManager() manager`, or the argument in ' +
      'attempt.transaction(). Emit events after the call, to idempotent listeners, because a replay emits them again. ' +
      'If a queue started this for another caller, wrap the queue where it ' +
      'is made: keepContext(queue). Start a shared timer outside the call.',
  },
} satisfies WarningEntries;
