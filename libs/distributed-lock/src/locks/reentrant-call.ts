// Runs a call under the lease that its caller has passed. `LockService` calls it.

import {
  type ChainWarnings,
  type Lease,
  type LockRequest,
  turnTookTooLong,
  whyEnded,
} from '../core/index.js';
import { keepWithSecondKeys } from './second-keys.js';

/**
 * The longest that a reentrant call waits for the other calls that share its lease. Without a limit, a call that was
 * passed the wrong lease could wait for itself for ever.
 */
const LONGEST_TURN_WAIT_MS = 60_000;
const AT_LIMIT_ADVICE =
  'Calls that share a lease wait for each other for at most a minute. Await them one after another.';

interface ReentrantCall {
  readonly lease: Lease;
  readonly request: LockRequest;
  readonly givenWaitMs: number | undefined;
  readonly warnings: ChainWarnings;
}

export function runReentrant<T>(call: ReentrantCall, work: (lease: Lease) => Promise<T> | T): Promise<T> {
  const letGo = keepWithSecondKeys(call.lease);
  return runInTurn(call, work).finally(letGo);
}

async function runInTurn<T>(
  { lease, request, givenWaitMs, warnings }: ReentrantCall,
  work: (lease: Lease) => Promise<T> | T,
): Promise<T> {
  const { signal } = request;
  signal?.throwIfAborted();
  const advice = warnings.beforeJoining(request, lease);
  // Reentrant calls that share a lease run one at a time, and all work for the same caller, so by default this call
  // may wait long for its turn. `advice` is set if the call may be waiting for itself, a deadlock. Then the lock's
  // normal `waitMs` applies.
  const waitMs = givenWaitMs ?? (advice ? request.timing.waitMs : LONGEST_TURN_WAIT_MS);
  const timeoutMs = Math.min(waitMs, LONGEST_TURN_WAIT_MS);
  const own = await lease.join({ timeoutMs, signals: signal ? [signal, lease.signal] : [lease.signal] });
  if (own === 'timed-out') {
    const adviceAtLimit = timeoutMs === LONGEST_TURN_WAIT_MS ? AT_LIMIT_ADVICE : undefined;
    throw turnTookTooLong(request, timeoutMs, advice ?? adviceAtLimit);
  }
  if (own === 'aborted') {
    signal?.throwIfAborted();
    throw whyEnded(lease) ?? lease.signal.reason;
  }
  try {
    const ended = whyEnded(own);
    if (ended) throw ended;
    return await own.hold.run(own, () => work(own), 'keep');
  } finally {
    own.userEnded();
  }
}
