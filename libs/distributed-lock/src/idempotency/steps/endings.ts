// Decides what becomes of a call whose method has thrown. It is a pure function of the stored steps and of that run.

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
  /** The latest step that has failed, if its `onUnknown` is `'reject'`. */
  readonly rejectedStep: string | undefined;
  /**
   * True if the run failed before it reached the work of earlier runs, and not because a step or a transaction failed.
   */
  readonly hasFallenShort: boolean;
  /** True if the run has failed after the stored error of a transaction, as an earlier run has. */
  readonly isStuckAtError: boolean;
  /** True if the method returned normally, and the library then failed the run. */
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
 * - `unfinished`: a retry or a recovery continues the call.
 * - `declined`, `undone`: the call is over, and the caller gets the method's error. The next call is a new one.
 * - `step-missed`: as `unfinished`, but the run has not reached an unknown step or other earlier work. That is no
 *   passing fault if the method has returned.
 * - `error-caught`: as `unfinished`, but the run has not got past the stored error of a transaction.
 * - The others leave it unfinished, with that reason.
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
  // The run retried an unknown step, which failed again. That may have ended the method before a parallel branch
  // reached the other unknown steps, so they do not count as missed.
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
   * True if a transaction is committed, and the method got a copy of the refusal without its exact class. Its `catch`
   * may then have skipped releasing a reservation.
   */
  readonly mayHaveMissedRelease: boolean;
  readonly isThrown: boolean;
}

/**
 * Decides the ending of a call after a refusal: the first row that applies wins. If none does, the call waits as
 * `refused`, and a retry sends the step again.
 */
const AFTER_REFUSAL: readonly (readonly [
  applies: (facts: RefusalFacts) => boolean,
  Exclude<Ending['kind'], MissReason>,
])[] = [
  // A fallback may have paid. Ending the call, or sending the refused step again, could pay a second time.
  [(facts) => facts.mayHavePaidInstead && facts.isThrown, 'refusal-final'],
  [(facts) => facts.mayHavePaidInstead, 'unfinished'],
  // No step has had an effect, so the call ends. It does not matter which error was thrown, because methods convert a
  // decline to their own errors.
  [(facts) => !facts.hasDoneStep && !facts.mayHaveMissedRelease, 'declined'],
  // The method threw another error, which may have interrupted the release of a reservation. So it must run again.
  [(facts) => facts.hasCommitted && !facts.isThrown, 'unfinished'],
  // A transaction may have released the reservation, so sending the step again would pay for something that is not
  // reserved.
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
    hasDoneStep: [...state.steps.values()].some(hasEffect),
    hasCommitted,
    wasActedOn: isActedOn,
    mayHaveMissedRelease: hasCommitted && !isRecognized,
    isThrown,
  };
}

/**
 * Whether a declined call may leave a reservation: it has a transaction before the refusal and none after it, and the method
 * has thrown another error. That may be its own error for a decline, or a failure on the way to the release.
 */
export function mayKeepReservation(state: CallState, run: FailedRun): boolean {
  const facts = run.refusal && factsOf(state, run, run.refusal);
  return facts !== undefined && facts.hasCommitted && !facts.wasActedOn && !facts.isThrown;
}

/**
 * The journal state to store for an ending. The entry closes if no step has an effect and `mayHaveCommitted` is
 * cleared.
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
