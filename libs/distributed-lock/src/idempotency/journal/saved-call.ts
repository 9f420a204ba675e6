// The format of a journal entry's body, and what follows from it. docs/formats.md describes it for operators.

import type { ResultShape } from './result-shapes.js';

/** `unknown`: a request may have been sent. `refused`: no request has had an effect, and that is proven. */
export type StepState = 'unknown' | 'done' | 'refused';

/** A step or a transaction, by its name. */
export type Operation = readonly [kind: 'step' | 'transaction', name: string];

export interface SavedStep {
  readonly state: StepState;
  /**
   * How many idempotency keys the step has used up, usually by refusals. The next key ends with this count plus one.
   */
  readonly refusals: number;
  /** The fingerprint of the input. Without it, a rerun may have any input. */
  readonly input?: string | undefined;
  /** The key that the provider got. */
  readonly key?: string | undefined;
  /** Wall clock: when the first request with this key began. */
  readonly firstSentAtMs?: number | undefined;
  /** When the latest request began or failed. For a step with a look-up, by the store's clock. */
  readonly lastSentAtMs?: number;
  /** The step's result, as typed JSON. Undefined for a done step whose result could not be stored. */
  readonly result?: string | undefined;
  /**
   * A data-only copy, stored instead of a `result` with classes or functions. Dropped if a rerun reads a part that it
   * lacks.
   */
  readonly copy?: string | undefined;
  readonly refusal?: SavedError | undefined;
  /**
   * Set if the method caught this step's refusal and began another step or transaction: the index of that one in
   * `afterRefusals`. Each rerun then gets the same refusal.
   */
  readonly caughtAt?: number | undefined;
  /** The steps and transactions nested in this step's request. A rerun that replays this step does not reach them. */
  readonly inner?: readonly Operation[] | undefined;
  /**
   * `forget()` dropped the step while its outcome was unknown. Its key is reused, so the provider may already know it.
   */
  readonly isForgotten?: boolean | undefined;
}

export interface SavedError {
  readonly className: string;
  /** The name of the error's nearest class among those in the step's `refusals` option. */
  readonly listedClass?: string | undefined;
  /** True if an operator has marked the step as refused, so that no real error exists. */
  readonly isByOperator?: boolean;
  /** Typed JSON of the message and the error's own properties. */
  readonly properties: string;
}

/** The error of a rolled-back transaction, after which the method began another step or transaction. */
export interface CaughtError {
  readonly transaction: string;
  readonly error: SavedError;
  /** The errors nested in the error's properties, such as `cause` or `driverError`. */
  readonly nested?: Readonly<Record<string, SavedError>> | undefined;
  /** The index in `afterErrors` of the first step or transaction that followed. */
  readonly caughtAt: number;
  /**
   * True if a run got this error and did not end with `UndoneError`. The operations that followed the error may then
   * belong to a parallel branch, and not to a `catch` block.
   */
  readonly mayBeParallel?: boolean | undefined;
}

/** Why no attempt may continue a call until an operator has decided. */
export type Obstacle = 'unknown-step' | 'input-changed' | 'result-omitted' | 'max-attempts' | 'code-changed';

/** Why a call waits after a refusal. A client's retry runs the method again, and no recovery does. */
type RefusalReason = 'refused' | 'refusal-final';

/** Why the reruns of a call make no progress. Neither stops the next rerun. */
export type MissReason = 'step-missed' | 'error-caught';

/** An unfinished call, apart from its steps. */
export interface SavedCall {
  /**
   * A random id. It distinguishes this call from a later one with the same key, and is part of the ids of its markers.
   */
  readonly callId: string;
  /** The stored name of the method. For `runOnce()`, the label of the record. */
  readonly method: string;
  readonly label: string;
  readonly key: string;
  readonly tenant: string | null | undefined;
  readonly operation: string | undefined;
  readonly caller: string | undefined;
  readonly fingerprint: string;
  /** The method's arguments, as typed JSON. Stored only for a method with `recover`. */
  readonly args?: string | undefined;
  /** The names of the method's parameters, or empty texts. Only with `recover`. */
  readonly parameters?: readonly string[] | undefined;
  readonly leaseMs: number;
  readonly retentionMs: number;
  readonly keepMs: number;
  /**
   * True for `runOnce()` with `onCrash: 'reject'`. An operator's change then frees the record, because no retry would take it
   * over.
   */
  readonly rejectsTakeover?: boolean | undefined;
  /** Wall clock: when its first step began. */
  readonly begunAtMs: number;
  /** True once a second attempt has taken the call over. */
  readonly isContinued?: boolean | undefined;
  /** How many attempts came before the call last made progress. They do not count towards `maxAttempts`. */
  readonly earlierAttempts: number;
  /** How many recoveries have failed since a client last tried the call. */
  readonly recoveries: number;
  /** A transaction of the call has been committed, or may have been. */
  readonly mayHaveCommitted?: boolean | undefined;
  /** The steps and transactions that have begun after a refusal, in order. */
  readonly afterRefusals?: readonly Operation[] | undefined;
  /**
   * The transaction errors that the method has caught. A rerun gets them again, instead of running those transactions.
   */
  readonly caughtErrors?: readonly CaughtError[] | undefined;
  /** The steps and transactions that have begun after one of the `caughtErrors`, in order. */
  readonly afterErrors?: readonly Operation[] | undefined;
  /** Set while the call waits: after a refusal for a client's retry, and otherwise for an operator. */
  readonly waiting?:
    { readonly reason: Obstacle | RefusalReason; readonly step: string | undefined } | undefined;
  /**
   * True if a replica that lacks the method has twice found the call due for recovery, and no attempt has run since.
   */
  readonly isMethodMissing?: boolean | undefined;
  /** How many reruns in a row have not reached the work of earlier runs, or have not got past a stored error. */
  readonly misses?: number | undefined;
  /** True if the latest of those `misses` has skipped nothing, and has only failed after a stored error. */
  readonly isStuckAtError?: boolean | undefined;
  /**
   * The step with an unknown outcome that the failed reruns have not reached. Set once `misses` is `MISSES_TO_REPORT`.
   */
  readonly missedStep?: string | undefined;
  readonly lastError?: string | undefined;
  /** The shape of the result that `step` has returned in other calls. It helps an operator to enter the result. */
  readonly expected?: { readonly step: string; readonly shape: ResultShape } | undefined;
  /**
   * An operator's changes on the command line since the latest attempt. The next replica to read the call logs them.
   */
  readonly unlogged?: readonly UnloggedChange[] | undefined;
}

export interface UnloggedChange {
  /** A random id, by which a process logs each change only once. */
  readonly id: string;
  readonly change: string;
  readonly reason: string;
}

/**
 * The body of a journal entry. A closed entry has no `call`, and keeps only the step data that later keys depend on.
 */
export interface SavedJournal {
  readonly call?: SavedCall | undefined;
  readonly steps: readonly (readonly [name: string, step: SavedStep])[];
}

export function hasEffect({ state }: SavedStep): boolean {
  return state !== 'refused';
}

/** Why the call waits for an operator. Undefined if it does not. */
export function obstacleOf({ waiting }: SavedCall): Obstacle | undefined {
  return waiting?.reason === 'refused' || waiting?.reason === 'refusal-final' ? undefined : waiting?.reason;
}

/**
 * A call is reported after this many reruns in a row have failed before reaching the work of earlier runs. A single
 * failure may be a lost connection, after which the next recovery finishes the call.
 */
export const MISSES_TO_REPORT = 2;

/** Undefined until the misses are to be reported. Entries of earlier versions have `missedStep` without `misses`. */
export function reasonOfMisses({
  misses = 0,
  missedStep,
  isStuckAtError,
}: SavedCall): MissReason | undefined {
  if (misses < MISSES_TO_REPORT && missedStep === undefined) return undefined;
  return isStuckAtError ? 'error-caught' : 'step-missed';
}

export function isMissReason(reason: UnfinishedReason): reason is MissReason {
  return reason === 'step-missed' || reason === 'error-caught';
}

/**
 * Reduces an entry to what is kept after the call has ended: the refusal counts. Later calls need them to avoid step
 * keys that the provider still remembers.
 */
export function closed({ steps }: SavedJournal): SavedJournal {
  return {
    steps: steps
      .filter(([, { refusals, isForgotten }]) => refusals > 0 || isForgotten)
      .map(([name, { refusals, isForgotten }]) => [name, { state: 'refused', refusals, isForgotten }]),
  };
}

/** The step that an operator has to look at. Undefined if the call has only run a transaction. */
export function currentStepOf({ call, steps }: SavedJournal): string | undefined {
  const named = call?.waiting?.step ?? call?.missedStep;
  return named ?? (steps.find(([, { state }]) => state === 'unknown') ?? steps.at(-1))?.[0];
}

const MAX_SWEEP_PERIOD_MS = 5_000;
const MAX_DOUBLINGS = 8;
/** How often a call that nothing will recover is reported again. */
export const REMINDER_MS = 60 * 60_000;

export function sweepPeriodMs(leaseMs: number): number {
  return Math.min(leaseMs, MAX_SWEEP_PERIOD_MS);
}

/** The pause before the next recovery. It doubles with each one that has failed. */
export function pauseMs({ recoveries, leaseMs }: SavedCall): number {
  return recoveries === 0 ? 0 : sweepPeriodMs(leaseMs) * 2 ** Math.min(recoveries - 1, MAX_DOUBLINGS);
}

/**
 * Why a call needs attention. No recovery will come, except after `step-missed` and `error-caught`. Later releases may add
 * reasons.
 *
 * - `no-recover`: the method has no `recover`, or was renamed, so only a client's retry continues it.
 * - `refused`: a step was refused after another was done. Only a client's retry tries it again.
 * - `refusal-final`: the method threw a refusal after it had acted on it, and a step is done. The refused step is not sent
 *   again. Let the method throw `UndoneError`, or end the call with `resolve()`.
 * - `gave-up`: its recoveries have failed for `retentionMs`.
 * - `unknown-step`: `onUnknown` has left a step to an operator.
 * - `input-changed`: a rerun gave a done or unknown step another input.
 * - `result-omitted`: a rerun needs the result of a done step, which could not be stored.
 * - `max-attempts`: it has crashed or lost its lock `maxAttempts` times without progress.
 * - `code-changed`: the method's parameters have moved. Version 0.6 also gave it to a rerun that passed over done work.
 * - `step-missed`: two reruns in a row have not reached a step or a committed transaction of an earlier run.
 * - `error-caught`: the method went on after a transaction had failed, so that does not run again. Two reruns in a row got
 *   its stored error, and failed without `UndoneError`.
 */
export type UnfinishedReason = 'no-recover' | 'gave-up' | MissReason | RefusalReason | Obstacle;

/**
 * Returns why no recovery will come, or undefined if one will. Recoveries give up when their pauses add up to `retentionMs`, so
 * a downtime does not count.
 */
export function reasonToWait(call: SavedCall): UnfinishedReason | undefined {
  if (call.waiting) return call.waiting.reason;
  if (call.args === undefined) return reasonOfMisses(call) ?? 'no-recover';
  const doublings = Math.min(call.recoveries, MAX_DOUBLINGS + 1);
  const periods = 2 ** doublings - 1 + (call.recoveries - doublings) * 2 ** MAX_DOUBLINGS;
  return call.recoveries > 1 && periods * sweepPeriodMs(call.leaseMs) > call.retentionMs
    ? 'gave-up'
    : undefined;
}
