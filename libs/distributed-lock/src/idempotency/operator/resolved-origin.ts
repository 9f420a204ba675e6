// Finds the origin for a result that an operator enters. Without one, that result would confirm the next equal payment,
// and reach each user. `IdempotencyService.resolve()` and `CallInspector` call it.

import { newOwnerId } from '../../core/index.js';
import { CallOrigin } from '../records/call-origin.js';
import type { StoppedCalls } from './stopped-calls.js';
import type { UnfinishedCalls } from './unfinished-calls.js';

interface OpenCalls {
  readonly calls: UnfinishedCalls;
  readonly stopped: StoppedCalls;
}

/**
 * The origin of the call that has this record. If it was not saved, the result belongs to the call's `Idempotency-Key`, or
 * else to no request. Only calls whose arguments are their key compare that.
 */
export async function originOfResolved(
  { calls, stopped }: OpenCalls,
  id: string,
  value: unknown,
): Promise<CallOrigin> {
  const record = await calls.readRecord(id);
  const saved = record && (await stopped.originOf(id, record));
  if (saved) {
    const origin = CallOrigin.restore(saved);
    if (value === undefined) origin.noteEmptyResult();
    return origin;
  }
  const name = record && (await stopped.nameOf(id, record));
  const requestKey = name?.requestKey ?? (await calls.get(id))?.requestKey;
  return new CallOrigin({ key: requestKey ?? newOwnerId() });
}
