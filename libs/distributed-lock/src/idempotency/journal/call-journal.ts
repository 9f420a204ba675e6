// Reads and writes the journal entry of one call, on behalf of the current owner of the call's record. It is used by an
// attempt's steps, and to apply an operator's changes.

import type { JournalPosition } from '../store/journal-store.js';
import type { Journals } from './journals.js';
import { closed, hasEffect, type SavedCall, type SavedJournal, type SavedStep } from './saved-call.js';
import { withCatchRestored, type CallState } from './transitions.js';

/**
 * - `written`: the store has saved this state.
 *
 * - `adopted`: nothing was written. The store had the entry of an earlier attempt, which has replaced the local state.
 *
 * - `stale`: a newer attempt owns the entry.
 */
type WriteOutcome = 'written' | 'adopted' | 'stale';

interface Owner extends Omit<JournalPosition, 'version'> {
  readonly keepMs: number;
  readonly timeoutMs: number;
  readonly onAdopted?: () => void;
}

/**
 * The fields of `SavedCall` that record which refusals and errors the method has caught, whether the call waits, and
 * where it has commit markers. A change to them must reach the store before a transaction begins.
 */
const DECISIONS = ['afterRefusals', 'caughtErrors', 'afterErrors', 'waiting', 'usesAuxiliary'] as const;

export class CallJournal implements CallState {
  call: SavedCall | undefined;
  #steps = new Map<string, SavedStep>();
  /** True if the store may list the call as unfinished, for example after a write that got no response. */
  mayBeOpen = false;
  /** True if a write of this attempt or an earlier one may still arrive at the store. */
  mayGetLateWrite = false;
  /**
   * The version number of this attempt's latest write. Writes use version 0 until the store has responded once. If an
   * entry already exists, a version 0 write takes ownership of it without changing its body. So this attempt cannot
   * overwrite steps that it has not read.
   */
  #version = 0;
  #hasSeenEntry = false;
  /**
   * The bodies that this attempt has sent with version 0. If the store returns any other body, an earlier attempt wrote
   * the entry.
   */
  readonly #firstBodies: string[] = [];
  /** The value of `call` that the store last confirmed. It is compared with `call` to detect unsaved changes. */
  #storedCall: SavedCall | undefined;
  #dueInMs = 0;
  #latest: Promise<unknown> | undefined;
  /** The next write, queued behind the write in flight. Concurrent steps share this one queued write. */
  #next: Promise<WriteOutcome> | undefined;

  constructor(
    private readonly journals: Journals,
    private readonly owner: Owner,
  ) {}

  get steps(): CallState['steps'] {
    return this.#steps;
  }

  /** True if a step or transaction of the call has had an effect, or may have had one. */
  get isOpen(): boolean {
    if (this.call?.mayHaveCommitted) return true;
    for (const step of this.#steps.values()) if (hasEffect(step)) return true;
    return false;
  }

  /**
   * True if the store may be missing one of these local changes: the method has caught a refusal or a transaction
   * error, the call has stopped waiting for a retry or an operator, or it uses MongoDB for the first time.
   */
  get hasUnstoredDecision(): boolean {
    const [now, stored] = [this.call, this.#storedCall];
    return DECISIONS.some((field) => now?.[field] !== stored?.[field]);
  }

  /** True once this attempt has sent a write of the journal entry to the store. */
  get isUsed(): boolean {
    return this.#firstBodies.length > 0;
  }

  get saved(): SavedJournal {
    return { call: this.call, steps: [...this.steps] };
  }

  update(changes: Partial<SavedCall>): void {
    this.call &&= { ...this.call, ...changes };
  }

  setStep(name: string, step: SavedStep): void {
    this.#steps.set(name, step);
  }

  replace({ call, steps }: CallState): void {
    this.call = call;
    this.#steps = new Map(steps);
  }

  /**
   * Stores the entry, after any write in flight. Concurrent callers share one write. If the call is unfinished, it
   * becomes due for recovery after `dueInMs`.
   */
  write(dueInMs: number): Promise<WriteOutcome> {
    this.#dueInMs = dueInMs;
    if (this.#next) return this.#next;
    const send = (): Promise<WriteOutcome> => {
      this.#next = undefined;
      return this.#send();
    };
    return (this.#latest = this.#next = (this.#latest ?? Promise.resolve()).then(send, send));
  }

  /**
   * Marks the journal entry as finished, after the call has completed. The store retains a finished entry in two cases
   * only: a delayed write may still arrive and must be rejected, or the entry has refusal counts, from which the steps'
   * next idempotency keys are derived.
   */
  close(): Promise<boolean> {
    const { id, fence, keepMs } = this.owner;
    const { saved } = this;
    const isNeeded = this.mayGetLateWrite || closed(saved).steps.length > 0;
    return this.journals.close({ id, fence, version: this.#version }, saved, isNeeded ? keepMs : 0);
  }

  async #send(): Promise<WriteOutcome> {
    const { journals, isOpen } = this;
    const { id, fence, keepMs, timeoutMs } = this.owner;
    const forMs = isOpen ? this.#dueInMs : keepMs;
    const saved = isOpen ? this.saved : closed(this.saved);
    const body = await journals.encode(id, saved);
    await journals.open();
    const version = this.#hasSeenEntry ? (this.#version += 1) : 0;
    if (version === 0) this.#firstBodies.push(body);
    this.mayBeOpen ||= isOpen;
    const write = { id, fence, version, isOpen, body, forMs };
    const stored = await journals.put(write, timeoutMs).catch((error: unknown) => {
      this.mayGetLateWrite = true;
      throw error;
    });
    if (stored.fence !== fence || stored.version !== version) {
      this.mayBeOpen = true;
      return 'stale';
    }
    this.mayBeOpen = stored.isOpen;
    const isForeign = version === 0 && !this.#firstBodies.includes(stored.body);
    if (isForeign) this.#adopt(await journals.decode(stored));
    this.#hasSeenEntry = true;
    if (isForeign) return 'adopted';
    // The store returned the body of an earlier write of this attempt, whose response was lost. The current body was
    // therefore not stored, so send it again.
    if (version === 0 && stored.body !== body) return this.#send();
    this.#storedCall = saved.call;
    return 'written';
  }

  #adopt({ call, steps }: SavedJournal): void {
    this.replace(withCatchRestored({ call, steps: new Map(steps) }));
    this.#storedCall = call;
    this.mayGetLateWrite = true;
    this.owner.onAdopted?.();
  }
}
