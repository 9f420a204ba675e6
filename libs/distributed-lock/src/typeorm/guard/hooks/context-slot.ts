// A replacement for `AsyncLocalStorage` whose instances share one storage. The guard uses it for its own values in the
// async context.

import { AsyncLocalStorage } from 'node:async_hooks';

/** Each `run()` copies the entries of all storages in its context. So all slots share one. */
const storage = new AsyncLocalStorage<readonly unknown[]>();
let slots = 0;

/** A value of the async context, with the methods of `AsyncLocalStorage`. */
export class ContextSlot<T> {
  readonly #index = slots++;

  getStore(): T | undefined {
    return storage.getStore()?.[this.#index] as T | undefined;
  }

  run<R>(value: T, work: () => R): R {
    return storage.run(this.#with(value), work);
  }

  enterWith(value: T): void {
    storage.enterWith(this.#with(value));
  }

  #with(value: T): readonly unknown[] {
    const values = storage.getStore()?.slice() ?? [];
    values[this.#index] = value;
    return values;
  }
}
