// Tracks the unfinished idempotent calls of this process by record, for `IdempotencyService`. A waiting duplicate is
// woken when the owner finishes, so it does not depend on a timer.

import { TransientMap, Wait, type Clock, type WaitEnd, type WaitLimit } from '../../core/index.js';
import type { RecordIdentity } from '../records/record-identity.js';

export class LocalCalls {
  readonly #byRecord = new TransientMap<Set<LocalCall>>();

  get keys(): readonly string[] {
    return [...this.#byRecord.values()].flatMap((calls) => [...calls].map(({ identity }) => identity.key));
  }

  add(call: LocalCall): void {
    const { id } = call.identity;
    this.#byRecord.set(id, (this.#byRecord.get(id) ?? new Set<LocalCall>()).add(call));
  }

  delete(call: LocalCall): void {
    const calls = this.#byRecord.get(call.identity.id);
    calls?.delete(call);
    if (!calls?.size) this.#byRecord.delete(call.identity.id);
    else if (call.hasClaimed) for (const duplicate of calls) duplicate.wake();
  }
}

export class LocalCall {
  hasClaimed = false;
  #wait: Wait | undefined;
  /**
   * True if the attempt that this duplicate call waits for finished while the call was polling the store. The call then
   * skips its next pause between polls, so that the wake-up is not lost.
   */
  #wasWoken = false;

  constructor(readonly identity: RecordIdentity) {}

  pause(clock: Clock, limit: WaitLimit): Promise<WaitEnd> {
    return new Promise((resolve) => {
      this.#wait = new Wait(clock, limit, resolve);
      if (this.#wasWoken) this.wake();
    });
  }

  wake(): void {
    this.#wasWoken = this.#wait?.wake() !== true;
  }
}
