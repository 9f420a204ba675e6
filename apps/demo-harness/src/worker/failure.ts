import { hasCode, isLockError, type LockErrorCode } from 'nestjs-distributed-lock';

import { RequestRejectedError, StaleTokenError } from '../../../demo-billing/src/gateway/payment-gateway.js';
import type { Failure, Rejecter } from './messages.js';

/** Mistakes in the program, or nothing without an operator: they are there at the next try as well. */
const PERMANENT: ReadonlySet<LockErrorCode> = new Set<LockErrorCode>([
  'IDEMPOTENCY_KEY_INVALID',
  'IDEMPOTENCY_KEY_REUSED',
  'IDEMPOTENCY_OUTCOME_UNKNOWN',
  'IDEMPOTENCY_RESULT_OMITTED',
  'LOCK_CONFIG_INVALID',
  'LOCK_KEY_INVALID',
  'LOCK_NOT_HELD',
  'LOCK_INSIDE_TRANSACTION',
  'OUTSIDE_TRANSACTION',
  'UNFENCED_WRITE',
]);

/** What the coordinator has to know of an error: what it was, and whether to try again later or never. */
export function describeFailure(error: unknown): Failure {
  const { name, message } = error instanceof Error ? error : { name: 'Error', message: String(error) };
  return {
    code: isLockError(error) ? error.code : name,
    message: message.split('\n')[0] as string,
    permanent: isLockError(error) ? PERMANENT.has(error.code) : error instanceof RequestRejectedError,
  };
}

/** Who stopped a former owner; null when the attempt failed over something else. */
export function rejecterOf(error: unknown): Rejecter | null {
  if (error instanceof StaleTokenError) return 'gateway-token';
  if (!isLockError(error)) return null;
  if (error.code === 'IDEMPOTENCY_UNFINISHED') return rejecterOf(error.cause);
  if (error.code === 'FENCED_OUT') return 'database-guard';
  return hasCode(error, 'LEASE_LOST', 'IDEMPOTENCY_LEASE_LOST') ? rejecterOfLost(error) : null;
}

/** A lost lease, of the lock or of the record, is reported in three ways: instead of the body's value, instead of its error, or by the check that stopped it. */
function rejecterOfLost({ value, cause }: { value?: unknown; cause?: unknown }): Rejecter | null {
  if (cause !== undefined) return rejecterOf(cause);
  return value === undefined ? 'lease-check' : null;
}
