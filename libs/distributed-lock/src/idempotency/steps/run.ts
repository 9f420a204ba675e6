// What one run of the method has done so far. It is never stored. A retry decorator can cause several runs in one attempt.

import { nextIteration, type Clock, observed } from '../../core/index.js';
import type { Operation } from '../journal/saved-call.js';
import type { FailedRun } from './endings.js';
import { PlainWrites } from './plain-writes.js';
import type { Likeness } from './saved-refusals.js';

export type Names = Record<Operation[0], Set<string>>;

/** A refusal that a step throws. */
interface Refusal {
  readonly step: string;
  readonly error: unknown;
  readonly likeness: Likeness;
  /** The name of the error's class, if a rerun cannot restore that class. */
  readonly lostClass: string | undefined;
}

/** A transaction that has failed: its name and its error. */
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
  readonly runningTransactions = new Map<string, Promise<unknown>>();
  /** The transactions that were running at the latest refusal or failed transaction. Undefined before the first. */
  runningAtFailure: ReadonlyMap<string, Promise<unknown>> | undefined;
  /** The steps whose request is running, each with the object that identifies that request in the async context. */
  readonly requesting = new Map<string, { over: boolean }>();
  /** The steps that have thrown a refusal. */
  readonly refused = new Map<string, Refusal>();
  /** The latest refusal, unless another error has followed it, or its step has succeeded since. */
  refusal: Refusal | undefined;
  /**
   * By step name, the errors of steps that failed for a reason other than their request, such as an unavailable store.
   * A rerun may still get such a step's result, so the method must not catch the error and continue without that
   * result.
   */
  readonly interrupted = new Map<string, unknown>();
  /**
   * The name of the latest step that has failed, if it has `onUnknown: 'reject'`. If that step's outcome is unknown,
   * the call waits for an operator.
   */
  rejectedStep: string | undefined;
  /** The latest transaction that has failed, unless another has begun since. */
  failedTransaction: Failure | undefined;
  /** The transactions that have failed, and that the method has not called again. */
  readonly failures = new Map<string, Failure>();
  /**
   * The names of the transactions that did not run, but rethrew the error that an earlier run stored in the journal.
   */
  readonly replayedErrors = new Set<string>();
  /** The errors that steps have thrown. */
  readonly stepErrors = new Set<unknown>();
  /** True once two steps or transactions have run side by side. */
  hasBranches = false;
  readonly plainWrites: PlainWrites;
  isUndone = false;
  isOver = false;
  /** Whether the method has thrown `UndoneError` or another error. Its parallel branches may still be running. */
  #thrown: 'undone' | 'error' | undefined;
  readonly #changeListeners = new Set<() => void>();
  #turn: Promise<void> | undefined;

  /** @param label names the call in warnings */
  constructor(label: string) {
    this.plainWrites = new PlainWrites(label, this);
  }

  /**
   * True once the method has thrown an error that leaves the call unfinished, so that its parallel branches should
   * begin nothing new. False after a refusal or `UndoneError`: those may end the call, so other branches must still be
   * able to release what they have reserved.
   */
  get isFailing(): boolean {
    return this.#thrown === 'error' && this.refused.size === 0;
  }

  /** True if a step or a transaction has thrown, and the method has not called that operation again. */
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
    }
    const end = (): void => {
      this.pending.delete(result);
      if (kind === 'transaction') this.runningTransactions.delete(name);
    };
    const result = observed(
      this.plainWrites.startOperation(begin),
      () => {
        end();
        if (kind === 'step' && this.refusal?.step === name) this.refusal = undefined;
        this.#changed();
      },
      (error: unknown) => {
        end();
        this.used[kind].delete(name);
        if (kind === 'transaction') {
          this.failures.set(name, (this.failedTransaction = { name, error }));
          this.runningAtFailure = new Map(this.runningTransactions);
        } else this.stepErrors.add(error);
        if (this.refusal?.error !== error) this.refusal = undefined;
        this.#changed();
      },
    );
    this.pending.add(result);
    if (kind === 'transaction') this.runningTransactions.set(name, result);
    this.#changed();
    return result;
  }

  noteThrown(what: 'undone' | 'error'): void {
    this.#thrown = what;
    this.#changed();
  }

  /**
   * Waits one event-loop iteration, so that an uncaught error has time to propagate out of the method through its promises.
   * Parallel steps share this wait, so that they resume together and share one write of the journal.
   */
  letErrorsLeave(): Promise<void> {
    return (this.#turn ??= new Promise((resolve) =>
      nextIteration(() => {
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
    this.runningAtFailure = new Map(this.runningTransactions);
  }

  /**
   * Rethrows the error of a step that failed for a reason other than its request, such as an unavailable store, so that
   * the method cannot swallow it. Skips a step that the method has since called again.
   */
  requireNoInterruptedStep(): void {
    for (const [name, error] of this.interrupted) if (!this.used.step.has(name)) throw error;
  }

  /**
   * Collects what this run did before it failed with `error`. `endingOf()` uses it to decide whether the call is over.
   */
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
