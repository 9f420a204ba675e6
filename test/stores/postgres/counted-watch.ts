import type { LockStore } from 'nestjs-distributed-lock';

/** Whether a waiter is subscribed to the releases of a key, and how often it was woken. */
interface CountedWatch {
  readonly hears: boolean;
  readonly wakes: number;
  stop(): void;
}

/** @throws if the store has no release notifications */
export function watchOf(store: LockStore, key: string): CountedWatch {
  let wakes = 0;
  const watch = store.watch?.(key, () => (wakes += 1));
  if (!watch) throw new Error('this store has no release notifications');
  return {
    get hears() {
      return watch.hears;
    },
    get wakes() {
      return wakes;
    },
    stop: () => watch.stop(),
  };
}
