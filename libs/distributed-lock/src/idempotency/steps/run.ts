// What one run of the method has done so far. It is never stored. A retry decorator can cause several runs in one attempt.

import { nextTurn, type Clock } from '../../core/index.js';
import type { Operation } from '../journal/saved-call.js';
import type { FailedRun } from './endings.js';
import type { Likeness } from './saved-refusals.js';

export type Names = Record<Operation[0], Set<string>>;

/** A refusal that a step throws. */
export interface Refusal {
  readonly step: string;
  readonly error: unknown;
  readonly likeness: Likeness;
  /** The name of the error's class, if a rerun cannot restore that class. */
  readonly lostClass: string | undefined;
}

/** The error of a transaction. */
export interface Failure {
  readonly name: string;
  readonly error: unknown;
}

export class Run {
  /** The steps and transactions that have not ended. */
  readonly pending = new Set<Promise<unknown>>();
  /** The names of the steps and transactions that the method has called. */
  readonly reached: Names = { step: new Set(), transaction: new Set() };
  /** The names of the steps and transactions that are running or have succeeded. */
  readonly used: Names = { step: new Set(), transaction: new Set() };
  /** The transactions that the method has called, and that have not ended. */
  readonly runningTransactions = new Set<string>();
  /** The steps whose request is running, each with the object that identifies that request in the async context. */
  readonly requesting = new Map<string, { over: boolean }>();
  /** The steps that have thrown a refusal. */
  readonly refused = new Map<string, Refusal>();
  /** The latest refusal, unless another error has followed it, or its step has succeeded since. */
  refusal: Refusal | undefined;
  /**
   * The errors of steps that failed for a reason other than their request, such as an unavailable store. A rerun may
   * get their result, so the method must not go on without it.
   */
  readonly interrupted = new Map<string, unknown>();
  /** The latest step that has failed, if its `onUnknown` is `'reject'`. */
  rejectedStep: string | undefined;
  /** The latest transaction that has failed, unless another has begun since. */
  failedTransaction: Failure | undefined;
  /** The transactions that have failed, and that the method has not called again. */
  readonly failures = new Map<string, Failure>();
  /** The transactions that have thrown a copy of their stored error. */
  readonly replayedErrors = new Set<string>();
  /** The errors that steps have thrown. */
  readonly stepErrors = new Set<unknown>();
  /** True once two steps or transactions have run side by side. */
  hasBranches = false;
  /** The first table that was written outside all steps and transactions. */
  plainWrite: string | undefined;
  isUndone = false;
  isOver = false;
  /** Whether the method has thrown `UndoneError` or another error. Its parallel branches may still be running. */
  #thrown: 'undone' | 'error' | undefined;
  readonly #changeListeners = new Set<() => void>();
  #turn: Promise<void> | undefined;

  /**
   * True once the method has thrown an error that does not end the call. A refusal or `UndoneError` may end it, so other branches
   * must then still be able to release what they have reserved.
   */
  get isFailing(): boolean {
    return this.#thrown === 'error' && this.refused.size === 0;
  }

  /** True if a step or a transaction has thrown, and the method has not called it again. */
  get hasFailedOperation(): boolean {
    return this.failures.size > 0 || this.used.step.size < this.reached.step.size;
  }

  /** True if a transaction has failed or a step was refused. What the method begins now may be a compensation. */
  get mayBeCompensating(): boolean {
    return this.failures.size > 0 || this.refused.size > 0;
  }

  /** Starts a step or a transaction with `begin`, and tracks its state until it has ended. */
  track<T>([kind, name]: Operation, begin: () => Promise<T>): Promise<T> {
    this.reached[kind].add(name);
    this.used[kind].add(name);
    if (kind === 'step') this.refused.delete(name);
    else {
      this.failedTransaction = undefined;
      this.failures.delete(name);
      this.runningTransactions.add(name);
    }
    const result = begin();
    this.pending.add(result);
    this.#changed();
    const end = (): void => {
      this.pending.delete(result);
      if (kind === 'transaction') this.runningTransactions.delete(name);
    };
    result.then(
      () => {
        end();
        if (kind === 'step' && this.refusal?.step === name) this.refusal = undefined;
        this.#changed();
      },
      (error: unknown) => {
        end();
        this.used[kind].delete(name);
        if (kind === 'transaction') this.failures.set(name, (this.failedTransaction = { name, error }));
        else this.stepErrors.add(error);
        if (this.refusal?.error !== error) this.refusal = undefined;
        this.#changed();
      },
    );
    return result;
  }

  noteThrown(what: 'undone' | 'error'): void {
    this.#thrown = what;
    this.#changed();
  }

  /**
   * Waits for the microtasks that an uncaught error needs to leave the method. Parallel steps share the wait, so that they
   * also share their write of the journal.
   */
  letErrorsLeave(): Promise<void> {
    return (this.#turn ??= new Promise((resolve) =>
      nextTurn(() => {
        this.#turn = undefined;
        resolve();
      }),
    ));
  }

  /** Waits until a step or a transaction begins or ends, or the method throws. */
  nextChange(clock: Clock, timeoutMs: number): Promise<'changed' | 'timeout'> {
    return new Promise((resolve) => {
      const end = (outcome: 'changed' | 'timeout'): void => {
        timer.cancel();
        this.#changeListeners.delete(listener);
        resolve(outcome);
      };
      const listener = (): void => end('changed');
      const timer = clock.schedule(timeoutMs, () => end('timeout'));
      this.#changeListeners.add(listener);
    });
  }

  noteRefusal(refusal: Refusal): void {
    this.refused.set(refusal.step, refusal);
    this.interrupted.delete(refusal.step);
    this.refusal = refusal;
  }

  /** Throws the error of an interrupted step that the method has not called again. */
  requireNoInterruptedStep(): void {
    for (const [name, error] of this.interrupted) if (!this.used.step.has(name)) throw error;
  }

  /** Describes this run after it has thrown `error`. */
  failedWith(
    error: unknown,
    facts: Pick<FailedRun, 'hasCommitted' | 'hasFallenShort' | 'isStuckAtError'>,
  ): FailedRun {
    const { refusal, rejectedStep, isUndone } = this;
    const isThrown = error === refusal?.error || (error as Error | undefined)?.cause === refusal?.error;
    return {
      reachedSteps: this.reached.step,
      transactions: this.used.transaction,
      ...facts,
      rejectedStep,
      hasReturned: this.#thrown === undefined,
      isUndone,
      refusal: refusal && { step: refusal.step, likeness: refusal.likeness, isThrown },
    };
  }

  #changed(): void {
    for (const listener of this.#changeListeners) listener();
  }
}
