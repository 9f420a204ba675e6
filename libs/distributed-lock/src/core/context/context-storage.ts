// The async context of a call. All its values share one `AsyncLocalStorage`, because each `run()` copies the entries of
// all storages.

import { globalSlot } from '../runtime/global-slots.js';
import { AsyncLocalStorage } from '../runtime/platform.js';

type Values = readonly unknown[];

export class ContextStorage {
  readonly #storage = new AsyncLocalStorage<Values>();
  readonly #indexes = new Map<string | symbol, number>();

  /** @param name two copies of this package share the slot of this name; without a name, each has its own */
  slot<T>(name: string | symbol = Symbol()): ContextSlot<T> {
    return new ContextSlot(this.#storage, this.#indexes.getOrInsert(name, this.#indexes.size));
  }
}

/** One value of the async context, with the methods of `AsyncLocalStorage`. */
export class ContextSlot<T> {
  constructor(
    private readonly storage: AsyncLocalStorage<Values>,
    private readonly index: number,
  ) {}

  getStore(): T | undefined {
    return this.storage.getStore()?.[this.index] as T | undefined;
  }

  run<R, Args extends unknown[]>(value: T, work: (...args: Args) => R, ...args: Args): R {
    return this.storage.run(this.#with(value), work, ...args);
  }

  /** An enclosing `run()` of any slot in this storage undoes it when it returns. So no slot of {@link callContext} uses it. */
  enterWith(value: T): void {
    this.storage.enterWith(this.#with(value));
  }

  #with(value: T): Values {
    const old = this.storage.getStore() ?? [];
    // An array that grows would allocate 16 spare elements.
    const values = new Array<unknown>(Math.max(old.length, this.index + 1));
    for (let index = 0; index < old.length; index += 1) values[index] = old[index];
    values[this.index] = value;
    return values;
  }
}

/** There is one for the process, even with two copies of the package. */
export const callContext = (globalSlot<ContextStorage>('context').value ??= new ContextStorage());
