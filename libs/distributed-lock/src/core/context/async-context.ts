import { globalSlot, type GlobalSlotName } from '../runtime/global-slots.js';
import { AsyncLocalStorage } from '../runtime/platform.js';

/**
 * Remembers what code runs inside of, also after an `await`: locks, transactions, idempotent calls.
 *
 * ```ts
 * const chain = new AsyncContext<Transaction>();
 * await chain.run(transaction, () => save()); // in save(), chain.parts is [transaction]
 * ```
 *
 * It can be wrong where a queue, a socket or an event emitter starts a function: that may happen in the chain of another caller. So it is
 * good enough to find a token or to give a warning, but it never decides who gets a lock.
 */
export class AsyncContext<Part extends { readonly over: boolean }> {
  readonly #storage: AsyncLocalStorage<Frame<Part> | undefined>;

  /** @param name two copies of this package share the chain of this name; without a name, each has its own */
  constructor(name?: GlobalSlotName) {
    const slot = name && globalSlot<AsyncLocalStorage<Frame<Part> | undefined>>(name);
    this.#storage = slot ? (slot.value ??= new AsyncLocalStorage()) : new AsyncLocalStorage();
  }

  /** The innermost frame of the present chain. Keep it to continue from here later, with {@link runFrom}. */
  get current(): Frame<Part> | undefined {
    return this.#storage.getStore();
  }

  /** What this code runs inside of, innermost first. A part may be over, if it did not wait for this code. */
  get parts(): readonly Part[] {
    const parts: Part[] = [];
    for (let frame = this.current; frame; frame = frame.outer) parts.push(frame.part);
    return parts;
  }

  /** Runs `work` inside of `part`, which itself is inside of the present chain. */
  run<T>(part: Part, work: () => T): T {
    return this.runFrom(this.current, part, work);
  }

  /** As {@link run}, but `part` is inside of another chain, whose {@link current} was kept. */
  runFrom<T>(outer: Frame<Part> | undefined, part: Part, work: () => T): T {
    return this.#storage.run({ part, outer: withoutEnded(outer) }, work);
  }

  /** Puts all that follows in the present chain inside of `part`. For things without a callback, such as BEGIN and COMMIT. */
  enter(part: Part): void {
    this.#storage.enterWith({ part, outer: withoutEnded(this.current) });
  }

  /** Until then, a chain that was used slows down every promise of the process. */
  close(): void {
    this.#storage.disable();
  }

  /** Runs `work` inside of nothing. Timers and promises that it makes do not keep the present chain in memory. */
  runOutside<T>(work: () => T): T {
    return this.current ? this.#storage.run(undefined, work) : work();
  }
}

/** One thing that code runs inside of. `outer` is what that runs inside of in its turn. */
export interface Frame<Part> {
  readonly part: Part;
  readonly outer: Frame<Part> | undefined;
}

/** Leaves out the parts that are over. Code that starts its own next round would otherwise make the chain longer each time. */
function withoutEnded<Part extends { readonly over: boolean }>(
  frame: Frame<Part> | undefined,
): Frame<Part> | undefined {
  if (!frame) return undefined;
  const outer = withoutEnded(frame.outer);
  if (frame.part.over) return outer;
  return outer === frame.outer ? frame : { part: frame.part, outer };
}

/**
 * The leases that code runs under, and the tokens that were handed over to it. There is one chain for the process, even with two copies
 * of the package. See `../holds/context.ts` for what is read from it.
 */
export const contextChain = new AsyncContext<{ readonly over: boolean }>('context');

/** Runs `work` outside of all locks, so that its timers and promises do not keep the leases of their caller in memory. */
export function runOutside<T>(work: () => T): T {
  return contextChain.runOutside(work);
}
