// Decides what becomes of a call whose method has thrown: whether it ends, stays unfinished, or waits. The decision is
// a pure function of the stored steps and of what the failed run did.

import {
  hasEffect,
  MISSES_TO_REPORT,
  type MissReason,
  type SavedCall,
  type SavedStep,
} from '../journal/saved-call.js';
import {
  begunAfter,
  isFollowedByDoneStep,
  mapSteps,
  wasActedOn,
  withoutEffect,
  type CallState,
} from '../journal/transitions.js';
import type { Likeness } from './saved-refusals.js';

/** What a run of the method has done before it threw. */
export interface FailedRun {
  readonly reachedSteps: ReadonlySet<string>;
  /** The transactions that have committed or were replayed. */
  readonly transactions: ReadonlySet<string>;
  /** True if a transaction of the call is committed, in this run or an earlier one. */
  readonly hasCommitted: boolean;
  /**
   * The name of the latest step that has failed, if it has `onUnknown: 'reject'`. If that step's outcome is unknown,
   * the call waits for an operator.
   */
  readonly rejectedStep: string | undefined;
  /**
   * True if the run left out a step or transaction of an earlier run, and no failed step or transaction explains that.
   */
  readonly hasFallenShort: boolean;
  /**
   * True if a transaction rethrew the error stored for it in the journal, and the run then failed. An earlier run
   * failed the same way, so the call is making no progress.
   */
  readonly isStuckAtError: boolean;
  /**
   * True if the method returned normally, but the library rejected its result, for example because a step still has an
   * unknown outcome.
   */
  readonly hasReturned: boolean;
  /** The method has thrown `UndoneError`. */
  readonly isUndone: boolean;
  /** The latest refusal, unless a step or a transaction has failed since. */
  readonly refusal: RunRefusal | undefined;
}

interface RunRefusal {
  readonly step: string;
  readonly likeness: Likeness;
  /** True if the method threw this refusal, or an error with the refusal as its cause. */
  readonly isThrown: boolean;
}

/**
 * What happens to a call after a failed run.
 *
 * - `unfinished`: a retry or a recovery continues the call.
 * - `declined`, `undone`: the call is over, and the caller gets the method's error. The next call is a new one.
 * - `step-missed`: as `unfinished`, but the run did not reach an unknown step or other work of an earlier run. If the
 * method returned normally, the cause cannot be a transient fault, and `isCertain` is true.
 * - `error-caught`: as `unfinished`, but the run failed after a transaction threw its stored error.
 * - `unknown-step`, `refused`, `refusal-final`: the call stays unfinished, and waits with that reason.
 */
export type Ending =
  | { readonly kind: 'unfinished' | 'declined' | 'undone' }
  | { readonly kind: MissReason; readonly step: string | undefined; readonly isCertain: boolean }
  | { readonly kind: 'unknown-step' | 'refused' | 'refusal-final'; readonly step: string };

const UNFINISHED: Ending = { kind: 'unfinished' };

export function endingOf(state: CallState, run: FailedRun): Ending {
  const unknown = [...state.steps.keys()].filter((name) => state.steps.get(name)?.state === 'unknown');
  const rejected = unknown.find((name) => name === run.rejectedStep);
  if (rejected !== undefined) return { kind: 'unknown-step', step: rejected };
  // This run called a step with an unknown outcome, and the step failed again. That failure may have ended the method
  // before a parallel branch reached the other unknown steps. So leave the call unfinished, without reporting those
  // steps as skipped (`step-missed`).
  if (unknown.some((name) => run.reachedSteps.has(name))) return UNFINISHED;
  if (unknown.length > 0) return { kind: 'step-missed', step: unknown[0], isCertain: run.hasReturned };
  if (run.isUndone) return { kind: 'undone' };
  if (!run.refusal) {
    if (!run.hasFallenShort && !run.isStuckAtError) return UNFINISHED;
    return { kind: run.hasFallenShort ? 'step-missed' : 'error-caught', step: undefined, isCertain: false };
  }
  const facts = factsOf(state, run, run.refusal);
  const kind = AFTER_REFUSAL.find(([applies]) => applies(facts))?.[1] ?? 'refused';
  return { kind, step: run.refusal.step };
}

interface RefusalFacts {
  /**
   * True if a fallback may have succeeded: since the refusal, a step is done, or a transaction has begun that this run
   * has not completed.
   */
  readonly mayHavePaidInstead: boolean;
  readonly hasDoneStep: boolean;
  readonly hasCommitted: boolean;
  readonly wasActedOn: boolean;
  /**
   * True if the method may not have undone its committed transaction, such as a stock reservation, after the refusal.
   * That is assumed if a rerun got the stored refusal without its exact error class, so that the method's `catch` block
   * may not have recognized it.
   */
  readonly mayHaveMissedRelease: boolean;
  readonly isThrown: boolean;
}

/**
 * The rules that decide what happens to a call whose run failed after a refusal. The first matching rule wins. If none
 * matches, the call waits with the reason `refused`, and a retry sends the step again.
 */
const AFTER_REFUSAL: readonly (readonly [
  applies: (facts: RefusalFacts) => boolean,
  Exclude<Ending['kind'], MissReason>,
])[] = [
  // A fallback, such as another payment method, may have succeeded. Ending the call, or sending the refused step again,
  // could then charge a second time.
  [(facts) => facts.mayHavePaidInstead && facts.isThrown, 'refusal-final'],
  [(facts) => facts.mayHavePaidInstead, 'unfinished'],
  // No step has had an effect, so the call ends as declined. The method need not have thrown the refusal itself,
  // because methods often convert a provider's refusal to their own error.
  [(facts) => !facts.hasDoneStep && !facts.mayHaveMissedRelease, 'declined'],
  // A transaction has committed, for example to reserve stock, and the method threw an error other than the refusal.
  // That error may have interrupted the code that undoes the transaction, so the method must run again.
  [(facts) => facts.hasCommitted && !facts.isThrown, 'unfinished'],
  // A transaction ran after the refusal, and may have undone earlier work, such as a stock reservation. Never send the
  // refused step again: it would pay for something that is no longer reserved.
  [(facts) => facts.wasActedOn, 'refusal-final'],
];

function factsOf(state: CallState, run: FailedRun, { step, likeness, isThrown }: RunRefusal): RefusalFacts {
  const { hasCommitted, transactions } = run;
  const refused = state.steps.get(step) as SavedStep;
  const isActedOn = wasActedOn(state.call, refused);
  const isRecognized = likeness === 'same-class' || (likeness === 'listed-class' && isActedOn);
  const hasOtherTransaction = begunAfter(state.call, refused).some(
    ([kind, name]) => kind === 'transaction' && !transactions.has(name),
  );
  return {
    mayHavePaidInstead: hasOtherTransaction || isFollowedByDoneStep(state, refused),
    hasDoneStep: state.steps.values().some(hasEffect),
    hasCommitted,
    wasActedOn: isActedOn,
    mayHaveMissedRelease: hasCommitted && !isRecognized,
    isThrown,
  };
}

/**
 * True if a call that ends after a refusal may leave earlier work in place, such as a stock reservation. That is so if
 * a transaction committed before the refusal, none began after it, and the method threw an error other than the
 * refusal. That error is ambiguous: it may be the method's own error for the refusal, or a failure that kept it from
 * undoing the transaction.
 */
export function mayKeepReservation(state: CallState, run: FailedRun): boolean {
  const facts = run.refusal && factsOf(state, run, run.refusal);
  return facts !== undefined && facts.hasCommitted && !facts.wasActedOn && !facts.isThrown;
}

/**
 * Returns the journal state to store after a failed run, given the decision of `endingOf()`. The call counts as ended
 * if, in that state, no step has an effect and `mayHaveCommitted` is false.
 */
export function stateAfter(state: CallState, ending: Ending): CallState {
  const change = (changes: Partial<SavedCall>, steps = state.steps): CallState => ({
    call: state.call && { ...state.call, misses: undefined, missedStep: undefined, ...changes },
    steps,
  });
  switch (ending.kind) {
    case 'unfinished':
      return change({});
    case 'step-missed':
    case 'error-caught': {
      const misses = (state.call?.misses ?? 0) + (ending.isCertain ? MISSES_TO_REPORT : 1);
      const missedStep = misses >= MISSES_TO_REPORT ? ending.step : undefined;
      return change({ misses, missedStep, isStuckAtError: ending.kind === 'error-caught' || undefined });
    }
    case 'declined':
      return change({ mayHaveCommitted: false });
    case 'undone':
      return change({ mayHaveCommitted: false }, mapSteps(state.steps, withoutEffect));
    case 'unknown-step':
    case 'refusal-final':
      return change({ waiting: { reason: ending.kind, step: ending.step } });
    case 'refused':
      return change({ waiting: { reason: ending.kind, step: ending.step } }, withRefusalsReopened(state));
  }
}

/** Lets a retry send the refused steps again, unless a transaction or a done step has followed the refusal. */
function withRefusalsReopened(state: CallState): CallState['steps'] {
  return mapSteps(state.steps, (step) =>
    wasActedOn(state.call, step) || isFollowedByDoneStep(state, step)
      ? step
      : { ...step, caughtAt: undefined },
  );
}
