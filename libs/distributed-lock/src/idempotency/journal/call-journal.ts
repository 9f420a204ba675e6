// The journal entry of one call, as the owner of its record sees and writes it. The steps of an attempt use it, and so do
// the changes of an operator.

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
export type WriteOutcome = 'written' | 'adopted' | 'stale';

interface Owner extends Omit<JournalPosition, 'version'> {
  readonly keepMs: number;
  readonly timeoutMs: number;
  readonly onAdopted?: () => void;
}

/** The fields that must be stored before a transaction begins. */
const DECISIONS = ['afterRefusals', 'caughtErrors', 'afterErrors', 'waiting'] as const;

export class CallJournal implements CallState {
  call: SavedCall | undefined;
  #steps = new Map<string, SavedStep>();
  /** True if the stored entry may be open (unfinished), as after a write without a response. */
  mayBeOpen = false;
  /** True if a write of this attempt or an earlier one may still arrive at the store. */
  mayGetLateWrite = false;
  /**
   * The version of the latest write. It stays 0 until the store has responded once. A write with version 0 only takes an
   * existing entry over, so this attempt cannot overwrite steps that it has not seen.
   */
  #version = 0;
  #hasSeenEntry = false;
  /** The bodies that were sent with version 0. */
  readonly #firstBodies: string[] = [];
  /** The call as the store has confirmed it. */
  #storedCall: SavedCall | undefined;
  #dueInMs = 0;
  #latest: Promise<unknown> | undefined;
  /** The write that waits for the one in flight. Concurrent steps share it. */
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

  /** True if the store may not know that the method has caught a refusal or an error, or that the call no longer waits. */
  get hasUnstoredDecision(): boolean {
    const [now, stored] = [this.call, this.#storedCall];
    return DECISIONS.some((field) => now?.[field] !== stored?.[field]);
  }

  /** Whether this attempt has sent a write. */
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
   * Stores the entry, after any write in flight. Concurrent calls share one write. An open entry becomes due for
   * recovery after `dueInMs`.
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
   * Closes the entry of a completed call. The store keeps a closed entry only to reject a late write, or because the
   * next keys of its steps depend on their refusal counts.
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
    const stored = await journals
      .send((journal, space) => journal.put(space, write, timeoutMs), timeoutMs)
      .catch((error: unknown) => {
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
    // The store still has an earlier write of this attempt, whose response was lost. So this one is sent again.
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
