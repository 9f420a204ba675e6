// A chain of nested scopes in the async context. Holds, executions and requests store their scopes in one.

import { callContext, type ContextSlot } from './context-storage.js';

/**
 * Tracks the scopes ("parts") that enclose the running code, also after an `await`: locks, transactions, idempotent
 * calls.
 *
 * ```ts
 * const chain = new AsyncContext<Transaction>();
 * await chain.run(transaction, () => save()); // in save(), chain.parts is [transaction]
 * ```
 *
 * A queue, a socket or an event emitter may start a function in the chain of another caller. So the chain is used to
 * find a token or to warn, but never to decide who gets a lock.
 */
export class AsyncContext<Part extends { readonly over: boolean }> {
  constructor(private readonly slot: ContextSlot<Frame<Part> | undefined> = callContext.slot()) {}

  /** The innermost frame of the current chain. Save it to continue from here later, with {@link runFrom}. */
  get current(): Frame<Part> | undefined {
    return this.slot.getStore();
  }

  /** The parts that enclose this code, innermost first. A part may have ended, if it did not await this code. */
  get parts(): readonly Part[] {
    const parts: Part[] = [];
    for (let frame = this.current; frame; frame = frame.outer) parts.push(frame.part);
    return parts;
  }

  /** Runs `work` with `part` added to the current chain. Ended parts are dropped, except those that `keeps` selects. */
  run<T>(part: Part, work: () => T, keeps?: Keeps<Part>): T {
    return this.runFrom(this.current, part, work, keeps);
  }

  /** As {@link run}, but adds `part` to another chain, whose {@link current} frame was saved earlier. */
  runFrom<T>(outer: Frame<Part> | undefined, part: Part, work: () => T, keeps?: Keeps<Part>): T {
    return this.slot.run({ part, outer: withoutEnded(outer, keeps) }, work);
  }

  /** Adds `part` for the rest of the current async flow. For scopes without a callback, such as BEGIN to COMMIT. */
  enter(part: Part, keeps?: Keeps<Part>): void {
    this.slot.enterWith({ part, outer: withoutEnded(this.current, keeps) });
  }

  /** Runs `work` with an empty chain, so that its timers and promises do not keep the current chain in memory. */
  runOutside<T>(work: () => T): T {
    return this.current ? this.slot.run(undefined, work) : work();
  }
}

type Keeps<Part> = (ended: Part) => boolean;

/** One link of the chain. `outer` is the enclosing frame. */
export interface Frame<Part> {
  readonly part: Part;
  readonly outer: Frame<Part> | undefined;
}

/**
 * Removes the parts that have ended. Otherwise code that schedules its own next run would grow the chain without limit.
 */
function withoutEnded<Part extends { readonly over: boolean }>(
  frame: Frame<Part> | undefined,
  keeps: Keeps<Part> | undefined,
): Frame<Part> | undefined {
  if (!frame) return undefined;
  const outer = withoutEnded(frame.outer, keeps);
  if (frame.part.over && !keeps?.(frame.part)) return outer;
  return outer === frame.outer ? frame : { part: frame.part, outer };
}

/**
 * The leases that code runs under, and the fencing tokens that it has received. There is one chain for the process,
 * even with two copies of the package. `../leases/context.ts` reads it.
 */
export const contextChain = new AsyncContext<{ readonly over: boolean }>(callContext.slot('scopes'));

/** Runs `work` outside of all locks, so that its timers and promises do not keep the leases of their caller in memory. */
export function runOutside<T>(work: () => T): T {
  return contextChain.runOutside(work);
}
