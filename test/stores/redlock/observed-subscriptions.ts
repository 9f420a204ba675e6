import { systemClock, type Clock, type KeyWatch, type LockStore } from 'nestjs-distributed-lock';

/** Its pauses are a thousand times as long, so a waiter retries only when it is woken, and never polls. */
export const NO_POLLING_CLOCK: Clock = {
  ...systemClock,
  schedule: (delayMs, run) => systemClock.schedule(delayMs * 1_000, run),
};

/** Tracks whether one waiter is subscribed to releases, and whether it has retried since it subscribed. */
export class ObservedSubscription {
  #hasRetried = false;
  #isSubscribed = false;

  constructor(store: LockStore) {
    const tryAcquire = store.tryAcquire.bind(store);
    const watch = store.watch?.bind(store);
    store.tryAcquire = async (claim, timeoutMs) => {
      const wasSubscribed = this.#isSubscribed;
      const response = await tryAcquire(claim, timeoutMs);
      this.#hasRetried ||= wasSubscribed;
      return response;
    };
    store.watch = (key, wake): KeyWatch => {
      const keyWatch = watch?.(key, () => {
        this.#isSubscribed = keyWatch?.hears ?? false;
        wake();
      });
      return keyWatch ?? { hears: false, stop: () => undefined };
    };
  }

  /** It has found the key busy after subscribing. From now on, only a release makes it retry. */
  get hasRetriedSinceSubscribing(): boolean {
    return this.#hasRetried;
  }

  reset(): void {
    this.#hasRetried = this.#isSubscribed = false;
  }
}
