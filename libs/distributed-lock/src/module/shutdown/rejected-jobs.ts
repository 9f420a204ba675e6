// Puts a job that a shutdown has rejected back into its queue, without using an attempt. `QueueWorkers` calls it.

import { causeChain, didNotRun, hasCode, systemClock } from '../../core/index.js';
import { onlyCalleesOf } from './only-callees.js';
import {
  type Processor,
  type RunningJob,
  unlessItThrows,
  planOf,
  type Stage,
  decoratedMethodsOf,
  isIdempotent,
} from '../../nest/index.js';

const REJECTIONS = ['SHUTTING_DOWN', 'LOCK_TIMEOUT', 'IDEMPOTENCY_IN_PROGRESS'] as const;
/** How many plain methods may lie before the decorated one. The limit also ends a recursion. */
const MAX_DELEGATIONS = 3;

/** True if a call of the job was rejected, or has lost its lock or record. */
export function wasInterrupted(error: unknown): boolean {
  return causeChain(error).some((cause) =>
    hasCode(cause, ...REJECTIONS, 'LEASE_LOST', 'IDEMPOTENCY_LEASE_LOST'),
  );
}

/**
 * True if the job has run nothing. The outcome of the error proves that only if our decorators are the outermost code of
 * the processor, or of the one call that it makes. Otherwise the job may have had effects before the rejected call.
 */
export function hasRunNothing(processor: Processor | undefined, error: unknown): boolean {
  const isRejected = hasCode(error, ...REJECTIONS);
  return (
    isRejected && didNotRun(error) && processor !== undefined && leadsToOurCall(processor, MAX_DELEGATIONS)
  );
}

function leadsToOurCall(processor: Processor, delegations: number): boolean {
  if (beginsWithOurCall(processor)) return true;
  const callees = delegations > 0 ? unlessItThrows(() => onlyCalleesOf(processor)) : undefined;
  return callees?.every((callee) => leadsToOurCall(callee, delegations - 1)) === true;
}

function beginsWithOurCall({ host, method }: Processor): boolean {
  let homeObject: object | null = host;
  while (homeObject && !Object.hasOwn(homeObject, method))
    homeObject = Object.getPrototypeOf(homeObject) as object | null;
  const decorators = homeObject ? decoratedMethodsOf(homeObject, method) : [];
  if (decorators.at(-1)?.wrapper !== Reflect.get(host, method)) return false;
  const { stages } = planOf(decorators);
  return stages.every(({ kind }) => kind !== 'foreign') && stages.some(tracksBody);
}

/** Whether the stage corrects the outcome of an error once the body has begun. A call with an optional key may have no record. */
function tracksBody(stage: Stage): boolean {
  if (stage.kind !== 'claim') return stage.kind === 'lock';
  return isIdempotent(stage.method) && stage.method.options.required !== false;
}

/** @returns the error that the processor must throw. If the job cannot be moved, that is the rejection itself */
export async function putBackInBullMq(job: RunningJob, token: unknown, rejection: unknown): Promise<unknown> {
  try {
    await job.moveToDelayed(systemClock.wallMs(), token as string);
  } catch {
    return rejection;
  }
  // BullMQ recognises its `DelayedError` by the name, and then leaves the job alone.
  return Object.assign(new Error('The job was put back.', { cause: rejection }), { name: 'DelayedError' });
}

/** Bull lets no processor hand a job back. It counts the failure, so this takes one attempt off beforehand. */
export function putBackInBull(job: RunningJob, _: unknown, rejection: unknown): unknown {
  job.attemptsMade -= 1;
  return rejection;
}
