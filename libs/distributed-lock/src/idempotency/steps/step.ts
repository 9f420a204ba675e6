// Runs one call of `attempt.step()`:
//
// 1. A done step is replayed, and a refusal that the method has caught is thrown again.
// 2. An unknown step asks `onUnknown`.
// 3. The journal says that the step is unknown, and the attempt checks that it is still the owner.
// 4. The request is sent.
// 5. The journal gets the result or the refusal. After any other error, the step stays unknown.

import {
  contextChain,
  isLockError,
  LockConfigInvalidError,
  raiseOnce,
  sha256,
  warn,
  warningOf,
} from '../../core/index.js';
import type { SavedError, SavedStep } from '../journal/saved-call.js';
import { done, refused, sent, unsent } from '../journal/transitions.js';
import { KEY_TTL_MS, type StepOptions, type StepVerdict } from '../options/step-options.js';
import { unfinished } from '../outcomes/idempotency-errors.js';
import { UnstorableError } from '../serialization/typed-json.js';
import type { CallProgress } from './call-progress.js';
import type { Run } from './run.js';
import { SavedRefusals } from './saved-refusals.js';
import type { SavedValues } from './saved-values.js';

/** Payment providers accept 255 characters. The rest is left for the count of refusals. */
const MAX_KEY_LENGTH = 250;
/** The limit for the results of all steps together, because they share one journal entry. */
const MAX_RESULTS_BYTES = 1_024 * 1_024;

type Request<T> = (key: string) => Promise<T> | T;

/** What a step needs of the attempt that it belongs to. */
interface StepContext {
  readonly progress: CallProgress;
  readonly values: SavedValues;
  readonly run: Run;
  /**
   * Called before a step gets a new key, followed by `beforeFirstRequest()`. Each throws if the step must not be sent.
   */
  checkPath(): Promise<void> | undefined;
  beforeFirstRequest(): void;
}

export class Step<T> {
  /** Where the step's outcome came from. Undefined until the provider is asked or a stored outcome is replayed. */
  #source: 'provider' | 'journal' | undefined;

  /** @param input the fingerprint of the input */
  constructor(
    private readonly context: StepContext,
    private readonly name: string,
    private readonly input: string,
    private readonly options: StepOptions<T>,
  ) {}

  async run(request: Request<T>): Promise<T> {
    const { clock, emit } = this.context.progress.call;
    const startedAtMs = clock.monotonicMs();
    try {
      return await this.#run(request);
    } finally {
      const [outcome, ranForMs] = [this.#saved?.state ?? 'unknown', clock.monotonicMs() - startedAtMs];
      if (this.#source)
        emit({ type: 'step', step: this.name, outcome, replayed: this.#source === 'journal', ranForMs });
    }
  }

  async #run(request: Request<T>): Promise<T> {
    const { progress } = this.context;
    progress.requireOwner();
    const saved = this.#saved;
    if (saved?.refusal && (saved.caughtAt !== undefined || progress.call.options.steps?.recovery))
      throw this.#noteRefusal(saved.refusal);
    if (saved && saved.state !== 'refused' && (saved.input ?? this.input) !== this.input)
      throw progress.waitForOperator('input-changed', this.name);
    if (saved?.state === 'done') return this.#replay(saved, request);
    this.#checkKeyTtl();
    if (saved?.state === 'unknown') {
      const verdict = await this.#verdictOn(saved);
      if (verdict === 'reject') throw progress.waitForOperator('unknown-step', this.name);
      if (verdict !== 'rerun')
        return 'completed' in verdict ? this.#done(verdict.completed) : this.#refused(verdict.refused);
    }
    const beganAtMs = progress.call.clock.monotonicMs();
    const begun = await this.#begin(saved);
    return begun ? this.#send(request, begun, saved, beganAtMs) : this.#run(request);
  }

  /** Returns the result of a done step. If that could not be stored, it asks the provider again. */
  async #replay(saved: SavedStep, request: Request<T>): Promise<T> {
    const { progress, values, run } = this.context;
    this.#source = 'journal';
    try {
      if (saved.result !== undefined) return values.revive(saved.result) as T;
      if (saved.copy !== undefined) return values.reviveCopy(saved.copy, (what) => this.#dropCopy(what)) as T;
      const verdict = await this.#ask(saved);
      if (typeof verdict === 'object' && 'completed' in verdict) return await this.#done(verdict.completed);
      if (verdict !== 'rerun' || this.#looksUp) throw progress.waitForOperator('result-omitted', this.name);
      progress.requireOwner();
      this.#source = 'provider';
      return await request(saved.key as string);
    } catch (cause) {
      // The method must not mistake this failure for a refusal, or continue without the step's result.
      const why = `its step "${this.name}" is done, but its result could not be fetched again`;
      const error = progress.blockedBy ?? unfinished(progress.call, why, cause);
      run.interrupted.set(this.name, error);
      throw error;
    }
  }

  /**
   * Handles a read of a member that the stored copy of the result lacks: drops the copy and ends the attempt, so that
   * the next attempt asks the provider. Returns the error to throw.
   */
  #dropCopy(what: string): Error {
    const { progress } = this.context;
    const why = `only the data of the result of its step "${this.name}" is stored, and not ${what}`;
    if (progress.hasEnded)
      return new LockConfigInvalidError(`"${progress.call.identity.key}" was run again, and ${why}.`);
    this.#saved = { ...(this.#saved as SavedStep), copy: undefined };
    return (progress.blockedBy ??= unfinished(progress.call, why));
  }

  /**
   * Applies `onUnknown` to a step with an unknown outcome. A look-up that finds no effect is trusted only after
   * `inFlightMs`, by the store's clock, when the request can no longer be in flight.
   */
  async #verdictOn(saved: SavedStep): Promise<StepVerdict<T>> {
    if (!this.#looksUp) return this.#ask(saved);
    const { progress } = this.context;
    const { inFlightMs = progress.call.options.leaseMs } = this.options;
    const askedAtMs = await progress.storeTimeMs();
    const verdict = await this.#ask(saved);
    const isProof = verdict === 'reject' || (verdict !== 'rerun' && 'completed' in verdict);
    // The saved time of a failed request is rounded up, so the difference can be negative.
    const ageMs = Math.max(askedAtMs - (saved.lastSentAtMs ?? 0), 0);
    if (isProof || ageMs >= inFlightMs) return verdict;
    throw unfinished(progress.call, `the request of its step "${this.name}" may still reach the provider`);
  }

  /** Applies `onUnknown` to a step that was sent. */
  async #ask({ key, firstSentAtMs }: SavedStep): Promise<StepVerdict<T>> {
    const { call, journal } = this.context.progress;
    const { onUnknown, keyTtlMs = KEY_TTL_MS } = this.options;
    if (typeof onUnknown === 'function') {
      this.#source = 'provider';
      return requireVerdict(await onUnknown(key as string));
    }
    const keyAgeMs = call.clock.wallMs() - (firstSentAtMs ?? journal.call?.begunAtMs ?? 0);
    return keyAgeMs >= keyTtlMs ? 'reject' : onUnknown;
  }

  /** Saves the step as unknown. Returns undefined if the store held an earlier attempt's steps; the caller restarts from those. */
  async #begin(saved: SavedStep | undefined): Promise<SavedStep | undefined> {
    const { context } = this;
    const { progress } = context;
    const isNew = saved?.state !== 'unknown';
    let begun: SavedStep | undefined;
    try {
      const checking = isNew ? context.checkPath() : undefined;
      if (checking) await checking;
      const firstSentAtMs = progress.call.clock.wallMs();
      const lastSentAtMs = this.#looksUp ? await progress.storeTimeMs() : firstSentAtMs;
      if (this.#saved !== saved) return undefined;
      progress.requireOwner();
      if (isNew) context.beforeFirstRequest();
      const key = this.#key(saved?.refusals ?? 0);
      this.#saved = begun = sent(saved, { input: this.input, key, firstSentAtMs, lastSentAtMs });
      progress.noteExpectedResult(this.name);
      await progress.save();
      if (this.#saved !== begun) return undefined;
      // The write may have been delayed until after a newer attempt had finished. Our lease has then expired, so check
      // it again.
      progress.requireOwner();
      return begun;
    } catch (error) {
      if (isNew) context.run.interrupted.set(this.name, error);
      if (!begun || this.#saved !== begun) throw error;
      this.#saved = unsent(saved);
      // An attempt that is still running stores this change when it ends. If this write fails, the step stays unknown,
      // which is safe.
      if (progress.hasEnded) progress.save().catch(() => undefined);
      throw error;
    }
  }

  /**
   * Sends the request, and stores its result or refusal.
   *
   * @param before the step's state before it was saved as `begun`
   *
   * @param beganAtMs the monotonic time before `begun` got its `lastSentAtMs`
   */
  async #send(
    request: Request<T>,
    begun: SavedStep,
    before: SavedStep | undefined,
    beganAtMs: number,
  ): Promise<T> {
    const { progress, run } = this.context;
    const { clock } = progress.call;
    let value: T;
    const part = { over: false };
    const endRequest = (): void => {
      part.over = true;
      run.requesting.delete(this.name);
    };
    run.requesting.set(this.name, part);
    this.#source = 'provider';
    try {
      value = await contextChain.run(part, () => request(begun.key as string));
    } catch (error) {
      endRequest();
      if (this.#provesNoEffect(error, before)) return this.#refused(error);
      const lastSentAtMs = (begun.lastSentAtMs as number) + Math.ceil(clock.monotonicMs() - beganAtMs);
      this.#saved = { ...(this.#saved as SavedStep), lastSentAtMs };
      if (this.options.onUnknown === 'reject') run.rejectedStep = this.name;
      throw error;
    }
    endRequest();
    return this.#done(value);
  }

  #provesNoEffect(error: unknown, before: SavedStep | undefined): boolean {
    const { refusals, isRefusal, isStoredRefusal, onUnknown, key } = this.options;
    if (isLockError(error) && error.outcome === 'unknown') return false;
    if (isStoredRefusal?.(error) === true) return true;
    // If the method passes its own key, an earlier deployment of the method, without steps, may have sent that key
    // already.
    const { attempt, takenOver } = this.context.progress.record;
    const mayFollowOldCode = key !== undefined && !before?.refusals && (attempt > 1 || takenOver);
    // With `'rerun'`, a refusal proves nothing about an earlier request with this key. With any other `onUnknown`, a
    // request is only repeated once the earlier ones are proven to have had no effect.
    const wasSent = before?.state === 'unknown' || before?.isForgotten === true || mayFollowOldCode;
    const followsUnknown = onUnknown === 'rerun' && wasSent;
    if (followsUnknown) return false;
    return refusals?.some((type) => error instanceof type) === true || isRefusal?.(error) === true;
  }

  async #done(value: T): Promise<T> {
    const { progress } = this.context;
    progress.call.journals.resultShapes.note(progress.journal.call?.method ?? '', this.name, value);
    this.#saved = done(this.#saved as SavedStep, this.input, this.#resultOf(value));
    progress.noteProgress();
    // The method continues even if the result could not be stored, because its following database write matters more.
    await progress.save().catch((error: unknown) => {
      if (progress.blockedBy) throw error;
    });
    return value;
  }

  #resultOf(value: T): Pick<SavedStep, 'result' | 'copy'> {
    const { progress, values } = this.context;
    let leftBytes = Math.min(progress.call.options.maxResultBytes, MAX_RESULTS_BYTES);
    for (const { result, copy } of progress.journal.steps.values())
      leftBytes -= (result ?? copy)?.length ?? 0;
    try {
      return { result: values.ofStep(value, leftBytes) };
    } catch (cause) {
      // A step that is already done gets here because its copy was not enough, so do not store a copy again.
      const mayCopy = cause instanceof UnstorableError && this.#saved?.state !== 'done';
      const copy = mayCopy ? values.copyOfStep(value, leftBytes) : undefined;
      if (copy !== undefined) return { copy };
      const { label } = progress.call.identity;
      warn('STEP_RESULT_OMITTED', { label, step: this.name, why: (cause as Error).message }, cause);
      return {};
    }
  }

  /** Stores a refusal, and only then throws it. Otherwise a recovery could charge a client that was told "declined". */
  async #refused(error: unknown): Promise<never> {
    const { progress } = this.context;
    const begun = this.#saved as SavedStep;
    const refusal = this.#refusals.save(error);
    this.#saved = refused(begun, refusal);
    progress.noteProgress();
    await progress.save().catch((failure: unknown) => {
      this.#saved = begun;
      throw failure;
    });
    throw this.#noteRefusal(refusal, { error });
  }

  /** Tells the run of a refusal, and returns the error to throw: the original if there is one, or else a copy. */
  #noteRefusal(saved: SavedError, original?: { readonly error: unknown }): unknown {
    this.#source ??= 'journal';
    const refusals = this.#refusals;
    const ofCopy = refusals.likenessOf(saved);
    const error = original ? original.error : refusals.revive(saved);
    const lostClass = ofCopy === 'plain-error' ? saved.className : undefined;
    this.context.run.noteRefusal({
      step: this.name,
      error,
      likeness: original ? 'same-class' : ofCopy,
      lostClass,
    });
    return error;
  }

  /** @throws {LockConfigInvalidError} `'rerun'` has no `keyTtlMs`, and `strict` forbids that */
  #checkKeyTtl(): void {
    if (this.options.onUnknown !== 'rerun' || this.options.keyTtlMs !== undefined) return;
    const { strict, identity } = this.context.progress.call;
    const mistake = warningOf('STEP_KEY_TTL_MISSING', { label: identity.label });
    strict.checkSilently(mistake);
    raiseOnce(mistake);
  }

  /**
   * The idempotency key for the provider. It is deterministic, so the provider gets the same keys again if the store
   * loses the journal.
   */
  #key(refusals: number): string {
    const { idempotencyKey } = this.context.progress.call.identity;
    const base = this.options.key ?? `${idempotencyKey}:${encodeURIComponent(this.name)}`;
    return (base.length > MAX_KEY_LENGTH ? sha256(base) : base) + (refusals > 0 ? `#${refusals + 1}` : '');
  }

  get #looksUp(): boolean {
    return typeof this.options.onUnknown === 'function';
  }

  get #refusals(): SavedRefusals {
    return new SavedRefusals(this.context.progress.call.options.classes ?? {}, this.options.refusals ?? []);
  }

  get #saved(): SavedStep | undefined {
    return this.context.progress.journal.steps.get(this.name);
  }

  set #saved(step: SavedStep) {
    this.context.progress.journal.setStep(this.name, step);
  }
}

function requireVerdict<T>(verdict: StepVerdict<T>): StepVerdict<T> {
  const fields = Object(verdict) as object;
  if (verdict === 'rerun' || verdict === 'reject' || 'completed' in fields || 'refused' in fields)
    return verdict;
  throw new LockConfigInvalidError(
    "The look-up in onUnknown must return { completed: result }, { refused: error }, 'rerun' or 'reject'. The step stays unknown.",
  );
}
