// Says in words what state a call is in, and what an operator can do about it. The command line and the dashboard show
// the same texts.

import { hasAnyStopMark } from '../records/stop-marks.js';
import type { StoredRecord } from '../store/idempotency-store.js';
import type { UnfinishedReason } from '../journal/saved-call.js';
import type { UnfinishedCall } from './unfinished-calls.js';

/**
 * The actions that an operator can take on a call.
 *
 * - `completed`: mark the step as done, with a result.
 * - `refused`: mark the step as refused by the provider. The step then throws a refusal in the method.
 * - `no-effect`: mark the step as having had no effect.
 * - `recover`: start a recovery now.
 * - `resolve`: mark the whole call as done, with a result.
 * - `forget`: let the next call run as if the attempt with the unknown outcome had never run.
 */
export const CALL_ACTIONS = ['completed', 'refused', 'no-effect', 'recover', 'resolve', 'forget'] as const;
export type CallAction = (typeof CALL_ACTIONS)[number];

export interface CallAdvice {
  /** The call's state in a few words, as shown in a list of calls. */
  readonly status: string;
  readonly advice: string;
  /** The actions that fit the state, the usual ones first. */
  readonly actions: readonly CallAction[];
}

const ASK_PROVIDER = 'Ask the provider, and say what became of the step. The method then goes on from there.';

const FIND_OUT =
  'Find out what that attempt did. End the call with a result if the work was done, and forget the record if not. ' +
  'One request can stop several calls, such as those of a route and its service. Settle each, the inner one first.';

/** For each reason: what has happened, and what to do about it. */
const REASONS: Readonly<Record<UnfinishedReason, readonly [why: string, advice: string]>> = {
  crashed: ['It has crashed or lost its lock, and onCrash forbids a rerun.', FIND_OUT],
  'unknown-step': [
    'The outcome of its step is unknown, and the step may not be repeated: onUnknown forbids that, or its key has expired (keyTtlMs).',
    ASK_PROVIDER,
  ],
  'input-changed': ['A rerun gave its step another input, such as a new amount.', ASK_PROVIDER],
  'result-omitted': [
    'Its step is done, but the result could not be stored.',
    'Look it up at the provider, and enter it.',
  ],
  'max-attempts': ['It has crashed or lost its lock maxAttempts times.', ASK_PROVIDER],
  'no-recover': ['Its method has no recover, or was renamed.', "Only a client's retry continues it."],
  refused: ['A step was refused after another was done.', "A client's retry tries it again."],
  'gave-up': [
    'Its recoveries have failed for retentionMs, and have stopped.',
    'Mend the cause, and start a recovery.',
  ],
  'code-changed': [
    'A rerun has taken another path than the earlier attempts, after a deploy or a change of the data.',
    'Restore the code or the data and start a recovery, or book the rest yourself and end the call.',
  ],
  'refusal-final': [
    'The method has acted on a refusal, so that step is not sent again, but another step is done.',
    'Undo that one if you must, and end the call. If it never needs undoing, let the method throw UndoneError.',
  ],
  'step-missed': [
    'Its reruns do not reach the work of an earlier attempt, so they send nothing new. The first one that does continues the call.',
    'Fix the cause: changed code or data, a status check outside a transaction, a failing or slow read, or a concurrency limit. ' +
      'If a step is unknown, ask the provider and settle it.',
  ],
  'error-caught': [
    'The method went on after a transaction had failed, so that does not run again. Its reruns get the stored error, and fail.',
    'If the method undoes its steps, let it throw UndoneError. If it goes on with other items, run them in parallel without a limit.',
  ],
};

/** The state of a call that needs attention, and why. */
export function describeWait(reason: UnfinishedReason): { readonly status: string; readonly why: string } {
  const waitsForRetry = reason === 'no-recover' || reason === 'refused';
  return { status: waitsForRetry ? 'waits for a retry' : 'needs an operator', why: REASONS[reason][0] };
}

export function adviceOnCall({
  key,
  state,
  reason,
  step,
  steps,
  recoveries,
  hasRecover,
}: UnfinishedCall): CallAdvice {
  if (key === '')
    return {
      status: 'unreadable',
      advice: 'Its steps cannot be read here, so nothing can be changed.',
      actions: [],
    };
  if (state === 'running') return RUNNING;
  // If the reason is `code-changed`, offer no action on a step: the changed code would stop at the same place again.
  const stepState = step === undefined || reason === 'code-changed' ? undefined : steps[step];
  const actions: CallAction[] = [];
  // For a done step, offer `completed`, which corrects the stored result. Offer `no-effect`, which sends the step
  // again, only if the step's input has changed.
  if (stepState && stepState !== 'refused') actions.push('completed');
  if (stepState === 'unknown') actions.push('refused');
  if (stepState === 'unknown' || (stepState === 'done' && reason === 'input-changed'))
    actions.push('no-effect');
  // A call stopped as `code-changed` rejects all retries until an operator takes the action `recover`. So offer that
  // action even if the method lacks the option `recover`.
  if (hasRecover || reason === 'code-changed') actions.push('recover');
  actions.push('resolve');
  if (reason) return { status: describeWait(reason).status, advice: REASONS[reason].join(' '), actions };
  const failed = recoveries === 1 ? 'One recovery has failed' : `${recoveries} recoveries have failed`;
  return recoveries === 0
    ? {
        status: 'recovery due',
        advice: 'A recovery is due. It needs a running replica that has the method.',
        actions,
      }
    : { status: 'recovery failing', advice: `${failed}. The next one follows after a pause.`, actions };
}

const RUNNING: CallAdvice = {
  status: 'running',
  advice:
    'An attempt has the record, so nothing can be changed. If its process has died, the lease expires. If it hangs, ' +
    'force-release its lock or stop its process.',
  actions: [],
};

const RECORD_ADVICE: Readonly<Record<StoredRecord['state'], CallAdvice>> = {
  running: RUNNING,
  lapsed: {
    status: 'outcome unknown',
    advice:
      'An attempt has ended without a known outcome. If its code allows a rerun, the next retry runs it again, and you need not act. ' +
      `Otherwise the retry is rejected. ${FIND_OUT}`,
    actions: ['resolve', 'forget'],
  },
  abandoned: {
    status: 'needs an operator',
    advice: `An attempt has ended without a known outcome, and every retry is rejected. ${FIND_OUT}`,
    actions: ['resolve', 'forget'],
  },
  done: {
    status: 'done',
    advice:
      'Every retry gets the stored outcome. If you forget the record, the next call does the work again.',
    actions: ['forget'],
  },
  absent: { status: 'failed', advice: 'Its attempts have failed. The next call runs it again.', actions: [] },
};

/** Returns the status, advice and possible actions to show an operator for a record that has no unfinished steps. */
export function adviceOnRecord({ state, attempt, label }: StoredRecord): CallAdvice {
  const isStopped = state === 'lapsed' && attempt > 0 && hasAnyStopMark(label);
  return RECORD_ADVICE[isStopped ? 'abandoned' : state];
}

/** Whether the step is done, and its result is stored. */
export function hasResult(
  { steps, reason }: Partial<Pick<UnfinishedCall, 'steps' | 'reason'>>,
  step = '',
): boolean {
  return steps?.[step] === 'done' && reason !== 'result-omitted';
}
