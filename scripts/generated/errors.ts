// Makes the table in docs/reference/errors.md. Codes, names, statuses and outcomes come from the exported error classes.
import * as library from '../../libs/distributed-lock/src/index.js';

type Code = Exclude<library.LockErrorCode, 'SELF_DEADLOCK' | 'IDEMPOTENCY_REENTRANT'>;

/** In the order of the table. */
const ADVICE: Readonly<Record<Code, string>> = {
  LOCK_TIMEOUT: 'The lock stayed busy for `waitMs`. Retry.',
  IDEMPOTENCY_IN_PROGRESS:
    'A call with this key is running, or crashed less than `leaseMs` ago. Retry with the same key.',
  STORE_UNAVAILABLE:
    'The store or a guarded database did not respond. Retry if the outcome is `not-started`, or if the call is idempotent.',
  SHUTTING_DOWN: 'This replica is shutting down. Retry on another one.',
  LEASE_LOST:
    'The call [lost its lock](../production/runbook.md#lost-locks), so another owner may have run at the same time. Check its ' +
    'effects outside fenced tables. If the work finished, its result is `error.value`.',
  LEASE_UNCERTAIN:
    'Your code has checked its lease, as with `assertHeld()`, and the store has not confirmed the lock recently. Earlier ' +
    'writes of the call may have committed.',
  FENCED_OUT:
    'A stale write or token was rejected: the lock has a newer owner, or the row has another lock or was loaded under an earlier one. ' +
    'Take the lock again, and load the row again before you write. If the message names an [old read](clusters.md#old-reads), ' +
    'send your reads to the primary. An outdated `expectedLockToken` in `save()` has the status 409.',
  IDEMPOTENCY_LEASE_LOST:
    'This attempt lost its claim on the record, for example in a pause longer than `leaseMs`. Another attempt may ' +
    'be running. Retry with the same key. If no result is stored, `onCrash` decides.',
  IDEMPOTENCY_UNFINISHED:
    'The call failed after a [step](../payments/steps.md) had begun. Tell the customer that the operation is pending. A retry ' +
    'with the same key and arguments continues it.',
  IDEMPOTENCY_OUTCOME_UNKNOWN:
    'An earlier attempt may have had effects, and the library will not run it again. Retries fail until [an ' +
    'operator settles the call](../production/runbook.md#settle-a-stopped-call).',
  IDEMPOTENCY_RESULT_OMITTED: 'The work is done, but its result was not stored. Read it from your own data.',
  IDEMPOTENCY_KEY_INVALID:
    "With status 400: the client's key is missing, malformed or sent twice in one request, or the data is too large or too deep to " +
    'compare. With status 500: the data cannot be compared, so select a ' +
    'part of it with the option `fingerprint`. A `perTick` method also fails with this code outside a scheduled run.',
  IDEMPOTENCY_KEY_REUSED:
    'The key was first used with other data, or by [another caller](../idempotency/methods.md#who-gets-a-result). To retry that request, send its original data. ' +
    'Use a new key only for a different operation.',
  LOCK_KEY_INVALID:
    'A value in the key, such as `<id>`, is missing or [unusable](../locks/locking.md#choose-a-key), or `forRoot({ tenant ' +
    '})` returned no tenant. Pass a valid value, or set `tenant: null` on a method that has no tenant.',
  FENCING_TOKEN_REQUIRED:
    'A route with `@AcceptFencingToken` got no token. Let the caller [send it](../fencing/across-services.md).',
  FENCING_TOKEN_INVALID:
    'A received token or an `expectedLockToken` is malformed, was sent twice in one request, or is a timestamp more than a minute ahead of ' +
    "the database's clock. Check the sender and the clocks.",
  UNFENCED_WRITE:
    'A write of a fenced row was rejected: it had no lock, followed a stale read, or was raw SQL. [Lock, then read ' +
    'and write through TypeORM](../fencing/typeorm.md#which-writes-are-guarded), or with [the session](../fencing/mongoose.md#the-plugin).',
  LOCK_INSIDE_TRANSACTION:
    'A transaction began before the lock. Either it is [untracked](../fencing/transactions.md#untracked-transactions), or its ' +
    'snapshot may have old data. Take the lock before you begin the transaction. For an old snapshot, you can ' +
    'instead give the transaction the isolation level READ COMMITTED.',
  OUTSIDE_TRANSACTION:
    'A statement was not sent, because it bypassed the open transaction, or would have ended it early. Send ' +
    "statements through the transaction's manager or `tx`, and leave COMMIT to the library.",
  LOCK_NOT_HELD:
    'Code needs a lock that was never taken or is already released. Call that code from a `@Locked` method, and ' +
    'await it before the method returns.',
  LOCK_CONFIG_INVALID: 'An option, a key template or the setup is wrong. Follow the message.',
};

type ErrorClass = new (message: string, details: object) => library.LockError;

export function errorRows(): string[][] {
  const errors = Object.values<unknown>(library)
    .filter(
      (value): value is ErrorClass =>
        typeof value === 'function' && value.prototype instanceof library.LockError,
    )
    .map((Class) => new Class('', {}));
  const rows = Object.entries(ADVICE).map(([code, advice]) => {
    const sameCode = errors.filter((one) => one.code === code);
    // A subclass inherits the code. The table names the class that catches all of them.
    const error = sameCode.find((one) => sameCode.every((other) => other instanceof one.constructor));
    if (!error) throw new Error(`No exported class has the code ${code}.`);
    return [`\`${code}\``, `\`${error.name}\``, String(error.statusCode), `\`${error.outcome}\``, advice];
  });
  return [['Code', 'Class', 'Status', 'Usual outcome', 'Meaning'], ...rows];
}
