// Tracks the callers in this process that wait for each key, and wakes them. Stores use it to implement
// `LockStore.watch()`.

import type { KeyWatch } from './store.js';

/** How a store listens for keys that become free. */
export interface KeyListener {
  /** Whether the store is currently subscribed to releases of the key `name`. */
  hears(name: string): boolean;
  /** Called when the first caller waits for `name`. */
  begin?(name: string): void;
  /** Called when the last waiter of `name` leaves. */
  end?(name: string): void;
}

/** @param message what the store has published with the notification, if anything */
type Wake = (message?: string) => void;

export class Waiters {
  readonly #waiting = new Map<string, Set<Wake>>();

  constructor(private readonly listener: KeyListener) {}

  /** The keys with waiters, oldest first. */
  get names(): readonly string[] {
    return [...this.#waiting.keys()];
  }

  get size(): number {
    return this.#waiting.size;
  }

  has(name: string): boolean {
    return this.#waiting.has(name);
  }

  watch(name: string, wake: Wake): KeyWatch {
    const { listener } = this;
    const waiter: Wake = (message) => wake(message); // a function of its own, since the same `wake` may wait twice
    const waiters = this.#waiting.getOrInsertComputed(name, () => new Set()).add(waiter);
    if (waiters.size === 1) listener.begin?.(name);
    if (listener.hears(name)) queueMicrotask(() => waiters.has(waiter) && waiter()); // the key may have become free before
    return {
      get hears() {
        return waiters.has(waiter) && listener.hears(name);
      },
      stop: () => {
        if (!waiters.delete(waiter) || waiters.size > 0 || this.#waiting.get(name) !== waiters) return;
        this.#waiting.delete(name);
        listener.end?.(name);
      },
    };
  }

  /** Wakes all waiters of `name`. A waiter that immediately waits again is not woken a second time. */
  wake(name: string, message?: string): void {
    for (const wake of [...(this.#waiting.get(name) ?? [])]) wake(message);
  }

  /** For a store that has just subscribed, and may have missed any release. */
  wakeAll(): void {
    for (const name of this.names) this.wake(name);
  }

  clear(): void {
    this.#waiting.clear();
  }
}
