// Makes the table in docs/errors.md. Codes, statuses and outcomes come from the exported error classes.
import * as library from '../../libs/distributed-lock/src/index.js';

type Code = Exclude<library.LockErrorCode, 'SELF_DEADLOCK' | 'IDEMPOTENCY_REENTRANT'>;

/** In the order of the table. */
const ADVICE: Readonly<Record<Code, string>> = {
  LOCK_TIMEOUT: 'The lock stayed busy for `waitMs`. Retry.',
  IDEMPOTENCY_IN_PROGRESS: 'A call with this key is running, or has crashed within `leaseMs`. Retry.',
  STORE_UNAVAILABLE: 'The store or a guarded database did not respond. Retry if the outcome allows it.',
  SHUTTING_DOWN: 'This replica accepts no new work. Retry.',
  LEASE_LOST:
    'The call lost its lock. Check its effects outside fenced tables. If the work finished, its result is `error.value`.',
  LEASE_UNCERTAIN: 'The store has not confirmed the lock recently, so a write was not sent.',
  FENCED_OUT:
    'A stale write or token was rejected: the lock has a newer owner, or the row was loaded under an earlier lock.',
  IDEMPOTENCY_LEASE_LOST: 'This attempt lost its record. Retry with the same key.',
  IDEMPOTENCY_UNFINISHED:
    'The call failed after a [step](steps.md) had begun. Tell the customer that it is pending.',
  IDEMPOTENCY_OUTCOME_UNKNOWN:
    'An earlier attempt may not be repeated. [An operator](operations.md) must decide.',
  IDEMPOTENCY_RESULT_OMITTED: 'The work is done, but its result was not stored. Read it from your own data.',
  IDEMPOTENCY_KEY_INVALID:
    'The key is missing, repeated or malformed, or the data is beyond a [limit](idempotency.md#limits-of-a-fingerprint). With status 500, the data cannot be compared: set `fingerprint`.',
  IDEMPOTENCY_KEY_REUSED: 'The key was first used with other data, or by another caller.',
  LOCK_KEY_INVALID: 'A value of the key is missing or unusable, or there is no tenant.',
  FENCING_TOKEN_REQUIRED: 'A route with `@AcceptFencingToken` got no token.',
  FENCING_TOKEN_INVALID: "The token is malformed, repeated, or ahead of the database's clock.",
  UNFENCED_WRITE: 'A fenced row was written without its lock, after a stale read, or with raw SQL.',
  LOCK_INSIDE_TRANSACTION:
    'A transaction began before the lock, and is [untracked](transactions.md#untracked-transactions) or may have read old data. Lock first. In the second case, READ COMMITTED also helps.',
  OUTSIDE_TRANSACTION:
    'A statement bypassed its transaction, or would have ended it. Use its manager or `tx`.',
  LOCK_NOT_HELD: 'A lock was used after its release. Await all work inside the method.',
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
    const error = errors.find((one) => one.code === code);
    if (!error) throw new Error(`No exported class has the code ${code}.`);
    return [`\`${code}\``, String(error.statusCode), `\`${error.outcome}\``, advice];
  });
  return [['Code', 'Status', 'Usual outcome', 'Meaning'], ...rows];
}
