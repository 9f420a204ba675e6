// Compares a rerun with the work of earlier runs. A rerun that skips a done step or a committed transaction takes
// another path, as after a deploy, and its new steps could repeat a payment. `Steps` asks here before anything new
// begins.
//
// A skipped step cannot be told from one in a slower parallel branch. So new work waits until the run has called all
// earlier work. If it does not, only this attempt is stopped. The reasons are in
// docs/adr/0039-a-method-names-its-steps.md.

import { raise, warningOf } from '../../core/index.js';
import type { Operation } from '../journal/saved-call.js';
import { unfinished } from '../outcomes/idempotency-errors.js';
import type { AttemptTransactions } from './attempt-transactions.js';
import type { CallProgress } from './call-progress.js';
import { stateAfter } from './endings.js';
import type { Names, Run } from './run.js';

/** The shortest wait for a slower branch. A method's reads may take much longer than a short `leaseMs`. */
const MIN_PATIENCE_MS = 5_000;

/** Holds back the new steps and transactions of one run until it has reached the work of earlier runs. */
interface Gate {
  /** The names of the waiting steps and transactions, and of the steps that enclose them and so cannot end either. */
  readonly blocked: Names;
  readonly opened: Promise<void>;
}

export class PathCheck {
  /** The error with which this attempt was stopped for passing over done work. */
  stoppedBy: Error | undefined;
  #hasReported = false;
  readonly #gates = new Map<Run, Gate>();
  /** For each run whose wait has timed out: how many steps it had not reached then. */
  readonly #timeouts = new Map<Run, number>();

  constructor(
    private readonly progress: CallProgress,
    private readonly transactions: AttemptTransactions,
  ) {}

  /** How long to wait for a slower branch while no step or transaction of the run begins or ends. */
  get patienceMs(): number {
    return Math.max(this.progress.call.options.leaseMs / 2, MIN_PATIENCE_MS);
  }

  /**
   * Waits until a new step or transaction may begin, or the method has failed. Returns undefined if there is nothing to
   * wait for.
   *
   * @param enclosing the steps in whose request `operation` is nested
   *
   * @throws as {@link check}
   */
  beforeNew(run: Run, operation: Operation, enclosing: readonly string[]): Promise<void> | undefined {
    const finding = this.transactions.findCommitted();
    if (finding) return finding.then(() => this.beforeNew(run, operation, enclosing));
    if (!this.#gates.has(run) && this.#isCaughtUp(run)) return undefined;
    const { blocked, opened } = this.#gates.get(run) ?? this.#newGate(run);
    blocked[operation[0]].add(operation[1]);
    for (const name of enclosing) blocked.step.add(name);
    return opened;
  }

  /** Waits until the run has reached the earlier work, or has made no call for {@link patienceMs}. */
  async untilCaughtUp(
    run: Run,
    isCancelled = (): boolean => false,
    countBlocked = (): number => 0,
  ): Promise<void> {
    while (!this.#isCaughtUp(run) && !isCancelled() && !this.progress.blockedBy) {
      if (this.#timeouts.get(run) === this.#countUnreachedSteps(run)) return;
      const outcome = await run.nextChange(this.progress.call.clock, this.patienceMs);
      // Keep waiting while a request or transaction is running, because its branch may reach the earlier work
      // afterwards.
      if (outcome === 'timeout' && run.pending.size <= countBlocked())
        this.#timeouts.set(run, this.#countUnreachedSteps(run));
    }
  }

  /**
   * Warns if the run has passed over a done step or a committed transaction.
   *
   * @throws {IdempotencyUnfinishedError} under `strict`, in place of the warning
   */
  check(run: Run): void {
    const passed = this.#hasReported ? undefined : this.#passedOver(run);
    if (!passed) return;
    const { progress } = this;
    const { key, label } = progress.call.identity;
    const what = passed.step === undefined ? 'a committed transaction' : `its done step "${passed.step}"`;
    const mistake = warningOf('STEP_SKIPPED', { key, label, what });
    if (!this.stopsCalls) {
      this.#hasReported = true;
      return raise(mistake);
    }
    if (progress.blockedBy) throw progress.blockedBy;
    if (this.#hasFault(run))
      throw unfinished(
        progress.call,
        `a step or a transaction has failed before this attempt reached ${what}`,
      );
    // A branch may have been slow, or have failed at a read. So the next rerun may still reach that work.
    progress.journal.replace(
      stateAfter(progress.journal, { kind: 'step-missed', step: undefined, isCertain: false }),
    );
    this.stoppedBy = unfinished(
      progress.call,
      `this attempt has not reached ${what}`,
      new Error(mistake.message),
    );
    throw (progress.blockedBy = this.stoppedBy);
  }

  hasPassedOver(run: Run): boolean {
    return this.#passedOver(run) !== undefined;
  }

  /**
   * The steps and transactions that the run has called, plus those nested in its steps, which a replayed step does not
   * run again.
   */
  coveredBy({ reached }: Run): Names {
    const { steps } = this.progress.journal;
    const covered = { step: new Set(reached.step), transaction: new Set(reached.transaction) };
    for (const outer of reached.step)
      for (const [kind, name] of steps.get(outer)?.inner ?? []) covered[kind].add(name);
    return covered;
  }

  #newGate(run: Run): Gate {
    const blocked: Names = { step: new Set(), transaction: new Set() };
    const countBlocked = (): number => blocked.step.size + blocked.transaction.size;
    const opened = this.untilCaughtUp(run, () => run.isFailing, countBlocked).then(() => {
      this.#gates.delete(run);
      if (this.progress.blockedBy) throw this.progress.blockedBy;
      if (run.isFailing && !this.#isCaughtUp(run)) throw this.progress.branchFailed();
      if (this.stopsCalls) this.check(run);
    });
    this.#gates.set(run, { blocked, opened });
    return { blocked, opened };
  }

  /**
   * Whether the run has reached all unknown steps and, under `strict`, all done work. Without `strict`, done work is
   * only checked when the call ends.
   */
  #isCaughtUp(run: Run): boolean {
    for (const [name, { state }] of this.progress.journal.steps)
      if (state === 'unknown' && !run.reached.step.has(name)) return false;
    return !this.stopsCalls || !this.hasPassedOver(run);
  }

  /**
   * True if a step or a transaction has failed with an unknown outcome, which may have ended a branch before it reached
   * its earlier work.
   */
  #hasFault({ reached, used }: Run): boolean {
    const { steps } = this.progress.journal;
    const hasFailed = (name: string): boolean =>
      !used.step.has(name) && steps.get(name)?.state !== 'refused' && steps.has(name);
    return this.transactions.inDoubt(used.transaction) !== undefined || [...reached.step].some(hasFailed);
  }

  /** Whether `strict` stops a rerun that passes over earlier work. */
  get stopsCalls(): boolean {
    return this.progress.call.strict.has('STEP_SKIPPED');
  }

  #countUnreachedSteps({ reached }: Run): number {
    const steps = [...this.progress.journal.steps];
    return steps.filter(([name, { state }]) => state !== 'refused' && !reached.step.has(name)).length;
  }

  /**
   * The first done work that the run has skipped. For a transaction the result has no `step`, because a marker does not
   * store its name.
   */
  #passedOver(run: Run): { readonly step?: string } | undefined {
    const covered = this.coveredBy(run);
    for (const [step, { state }] of this.progress.journal.steps)
      if (state === 'done' && !covered.step.has(step)) return { step };
    return this.transactions.hasCommittedBesides(covered.transaction) ? {} : undefined;
  }
}
