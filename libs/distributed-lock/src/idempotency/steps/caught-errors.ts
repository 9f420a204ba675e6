// Keeps a failed transaction from running again once the method may have compensated for it, as by a refund. `Steps` calls it.
//
// 1. If the method begins anything after a transaction has failed, the error is stored first, with a list of what has followed.
// 2. A rerun gets a copy of that error from the transaction, and so goes on with its compensation.
// 3. The transaction runs again only in a run that has called all of that list without the error. Then it was no compensation.
// 4. If the error leaves the method after all, it was not caught. It is dropped, and `PathCheck` decides about the rerun.

import { isLockError, warnOnce } from '../../core/index.js';
import type { CaughtError, Operation } from '../journal/saved-call.js';
import { withCaughtErrors, withoutCaughtError } from '../journal/transitions.js';
import type { ErrorClass } from '../options/step-options.js';
import { knownClassesOf } from '../result-classes/known-classes.js';
import type { CallProgress } from './call-progress.js';
import { markerDatabasesOf } from './markers.js';
import type { PathCheck } from './path-check.js';
import type { Failure, Run } from './run.js';
import { SavedRefusals } from './saved-refusals.js';

/** The properties in which ORMs keep the error of the driver. */
const NESTED = ['cause', 'driverError'];
const BUILT_IN: readonly ErrorClass[] = [Error, RangeError, TypeError];

export class CaughtErrors {
  /** True if a run has ended on a stored error again, without proof for either a compensation or a parallel branch. */
  isStuck = false;
  /** The failures whose error is in the journal. */
  readonly #saved = new Map<Failure, Omit<CaughtError, 'caughtAt'>>();
  readonly #copies = new Set<unknown>();
  /** The runs that have waited in vain once. Each further stored error would wait as long. */
  readonly #timedOut = new Set<Run>();

  constructor(
    private readonly progress: CallProgress,
    private readonly path: PathCheck,
  ) {}

  /** Puts into the journal that `next` follows these failures, except those that the method has tried again since. */
  note(run: Run, failures: readonly Failure[], next: Operation): void {
    const { journal } = this.progress;
    const errors = failures.filter((one) => run.failures.get(one.name) === one).map((one) => this.#save(one));
    if (journal.call && errors.length > 0) journal.call = withCaughtErrors(journal.call, errors, next);
  }

  /** Throws the stored error of a transaction, unless it has none or may run again. */
  async replay(run: Run, name: string): Promise<void> {
    const stored = this.#storedFor(name);
    if (!stored) return;
    const { progress } = this;
    while (stored.mayBeParallel && !this.#hasReachedSuccessors(run, stored) && !this.#timedOut.has(run)) {
      if (run.isFailing) throw progress.branchFailed();
      if ((await run.nextChange(progress.call.clock, this.path.patienceMs)) === 'timeout')
        this.#timedOut.add(run);
    }
    if (this.#hasReachedSuccessors(run, stored)) return;
    progress.requireOwner();
    const codec = this.#codec;
    const copy = codec.revive(stored.error);
    for (const [property, nested] of Object.entries(stored.nested ?? {}))
      Object.assign(copy, { [property]: codec.revive(nested) });
    this.#copies.add(copy);
    run.hasReplayedError = true;
    throw copy;
  }

  /** Called before the transaction runs again. */
  forget(name: string): void {
    const { journal } = this.progress;
    if (journal.call && this.#storedFor(name)) journal.call = withoutCaughtError(journal.call, name);
  }

  /** Decides about the stored errors of a run that has ended with `thrown` in place of `UndoneError`. */
  review(run: Run, thrown: unknown): void {
    const failures = [...run.failures.values()];
    const unstored = failures.filter(({ name }) => !this.#storedFor(name));
    // A transaction of the compensation may have failed. The rerun tries that one again.
    if (unstored.some(({ error }) => isOrWraps(thrown, error))) return;
    const hasNoOtherFault = unstored.length === 0 && run.refused.size === 0;
    const { journal } = this.progress;
    for (const { name, error } of failures) {
      const stored = this.#storedFor(name);
      if (!stored) continue;
      if (hasNoOtherFault && isOrWraps(thrown, error) && this.#hasReachedSuccessors(run, stored))
        this.forget(name);
      else if (stored.mayBeParallel) this.isStuck = true;
      else {
        const mark = (one: CaughtError): CaughtError =>
          one === stored ? { ...one, mayBeParallel: true } : one;
        journal.update({ caughtErrors: journal.call?.caughtErrors?.map(mark) });
      }
    }
  }

  #hasReachedSuccessors(run: Run, { caughtAt }: CaughtError): boolean {
    const covered = this.path.coveredBy(run);
    const successors = this.progress.journal.call?.afterErrors?.slice(caughtAt) ?? [];
    return successors.every(([kind, name]) => covered[kind].has(name));
  }

  #storedFor(name: string): CaughtError | undefined {
    return this.progress.journal.call?.caughtErrors?.find(({ transaction }) => transaction === name);
  }

  #save(failure: Failure): Omit<CaughtError, 'caughtAt'> {
    const { name, error } = failure;
    const known = this.#saved.get(failure) ?? (this.#copies.has(error) ? this.#storedFor(name) : undefined);
    if (known) return known;
    this.#rememberClass(error);
    const codec = this.#codec;
    const nested = NESTED.flatMap((property) => {
      const value = (error as Record<string, unknown> | null | undefined)?.[property];
      return typeof value === 'object' && value !== null ? [[property, codec.save(value)] as const] : [];
    });
    const saved = { transaction: name, error: codec.save(error), nested: Object.fromEntries(nested) };
    this.#saved.set(failure, saved);
    return saved;
  }

  /** Lets this process restore a class that is not registered, and warns that other processes cannot. */
  #rememberClass(error: unknown): void {
    const { call } = this.progress;
    const type = error instanceof Error ? (error.constructor as ErrorClass) : Error;
    const registered = Object.values(call.options.classes ?? {}).map((one): unknown => one.type);
    if ([...this.#frameworkClasses, ...registered].includes(type)) return;
    knownClassesOf(call).caughtErrors.set(type.name, type);
    if (!isLockError(error))
      warnOnce('ERROR_CLASS_UNKNOWN', { label: call.identity.label, className: type.name });
  }

  get #codec(): SavedRefusals {
    const { call } = this.progress;
    const listed = [...this.#frameworkClasses, ...knownClassesOf(call).caughtErrors.values()];
    return new SavedRefusals(call.options.classes ?? {}, listed);
  }

  /** The classes that every replica knows without registration. */
  get #frameworkClasses(): ErrorClass[] {
    const { call } = this.progress;
    const ofOrms = markerDatabasesOf(call.fences).all.flatMap(({ errors = [] }) => errors);
    return [...BUILT_IN, ...knownClassesOf(call).errors, ...ofOrms];
  }
}

/** Whether `thrown` is `error`, has it as its cause, or is an `AggregateError` with it. */
function isOrWraps(thrown: unknown, error: unknown): boolean {
  const { cause, errors } = Object(thrown) as Partial<AggregateError>;
  return thrown === error || cause === error || (Array.isArray(errors) && errors.includes(error));
}
