// Compares a rerun with the work of earlier runs. A rerun that passes over a done step or a committed transaction takes another
// path, as after a deploy, and its new steps could repeat a payment. `Steps` asks here before anything new begins.
//
// A parallel branch may only be slower, and nothing shows that in advance. So new work waits until the run has called all earlier
// work. The reasons are in docs/adr/0039-a-method-names-its-steps.md.

import { warningOf } from '../../core/index.js';
import type { Operation } from '../journal/saved-call.js';
import { unfinished } from '../outcomes/idempotency-errors.js';
import type { AttemptTransactions } from './attempt-transactions.js';
import type { CallProgress } from './call-progress.js';
import type { Names, Run } from './run.js';

/** A short `leaseMs` says nothing about how long the reads of a method take. */
const MIN_PATIENCE_MS = 5_000;

/** The new steps and transactions of one run that wait together. */
interface Gate {
  /** Their names, and those of the steps that have called them and so cannot end either. */
  readonly blocked: Names;
  readonly opened: Promise<void>;
}

export class PathCheck {
  #hasReported = false;
  readonly #gates = new Map<Run, Gate>();
  /** For each run whose wait has timed out: how many steps it had not reached then. */
  readonly #timeouts = new Map<Run, number>();

  constructor(
    private readonly progress: CallProgress,
    private readonly transactions: AttemptTransactions,
  ) {}

  /** How long a run may go without any step or transaction before a wait for it ends. */
  get patienceMs(): number {
    return Math.max(this.progress.call.options.leaseMs / 2, MIN_PATIENCE_MS);
  }

  /**
   * Waits until a new step or transaction may begin, or the method has failed. Returns undefined if there is nothing to wait for.
   *
   * @param enclosing the steps in whose request it was called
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
      // A running request or transaction may have earlier work behind it.
      if (outcome === 'timeout' && run.pending.size <= countBlocked())
        this.#timeouts.set(run, this.#countUnreachedSteps(run));
    }
  }

  /**
   * Warns if the run has passed over a done step or a committed transaction.
   *
   * @throws {IdempotencyOutcomeUnknownError} under `strict`, in place of the warning
   * @throws {IdempotencyUnfinishedError} under `strict`, if a fault may be the cause
   */
  check(run: Run): void {
    const passed = this.#hasReported ? undefined : this.#passedOver(run);
    if (!passed) return;
    const { progress } = this;
    const { key, label } = progress.call.identity;
    const what = passed.step === undefined ? 'a committed transaction' : `its done step "${passed.step}"`;
    if (this.stopsCalls && this.#hasFault(run))
      throw unfinished(
        progress.call,
        `a step or a transaction has failed before this attempt reached ${what}`,
      );
    const [saved, passedOver] = [progress.journal.call, passed.step ?? ''];
    // A branch may have failed at a read, which `Promise.allSettled()` hides. Then the next rerun gets past that.
    if (this.stopsCalls && (run.hasBranches || saved?.hasBranches) && saved?.passedOver !== passedOver) {
      progress.journal.update({ passedOver });
      throw (progress.blockedBy ??= unfinished(progress.call, `this attempt has not reached ${what}`));
    }
    progress.reportOtherCode(warningOf('STEP_SKIPPED', { key, label, what }), passed.step);
    this.#hasReported = true;
  }

  hasPassedOver(run: Run): boolean {
    return this.#passedOver(run) !== undefined;
  }

  /** What the run has called, and what is inside those steps. That does not run again when its step is replayed. */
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

  /** Without `strict`, done work is not waited for. It is only checked when the call ends. */
  #isCaughtUp(run: Run): boolean {
    for (const [name, { state }] of this.progress.journal.steps)
      if (state === 'unknown' && !run.reached.step.has(name)) return false;
    return !this.stopsCalls || !this.hasPassedOver(run);
  }

  /** True if an error with an unknown outcome may have ended a branch before its earlier work. */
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

  /** A marker does not show the name of its transaction, so that is returned without a `step`. */
  #passedOver(run: Run): { readonly step?: string } | undefined {
    const covered = this.coveredBy(run);
    for (const [step, { state }] of this.progress.journal.steps)
      if (state === 'done' && !covered.step.has(step)) return { step };
    return this.transactions.hasCommittedBesides(covered.transaction) ? {} : undefined;
  }
}
