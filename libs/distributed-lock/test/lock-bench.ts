// Fixtures for the unit tests of the core: a `LockService` on a scripted store and a manual clock, and helpers for
// promises.

import { LockService, type LockServiceOptions } from '../src/locks/index.js';
import type { LockEvent } from '../src/core/index.js';
import { ManualClock } from '../src/testing/manual-clock.js';
import { ScriptedStore } from './scripted-store.js';

export { ManualClock };

export interface LockBench {
  readonly clock: ManualClock;
  readonly store: ScriptedStore;
  readonly locks: LockService;
  readonly events: LockEvent[];
}

/** A lock service on a scripted store. Both use one clock, which the test advances. It waits out an outage, as in production. */
export function lockBench(options: Partial<LockServiceOptions> = {}): LockBench {
  const clock = new ManualClock();
  const store = new ScriptedStore(clock);
  const defaults = { outageWaitMs: 20_000, ...options.defaults };
  const locks = new LockService({ stores: { default: store }, clock, ...options, defaults });
  const events: LockEvent[] = [];
  locks.events.subscribe((event) => void events.push(event));
  return { clock, store, locks, events };
}

/** A promise that a test resolves explicitly. */
export interface Gate<T = void> {
  readonly passed: Promise<T>;
  open(value: T): void;
}

export function gate<T = void>(): Gate<T> {
  let open!: (value: T) => void;
  const passed = new Promise<T>((resolve) => (open = resolve));
  return { passed, open };
}

/** Resolves with the value or the error, so that a rejection can be awaited later without being unhandled meanwhile. */
export function outcomeOf<T>(promise: Promise<T>): Promise<T | Error> {
  return promise.catch((error: Error) => error);
}

/** Waits one turn of the event loop. That is long enough for every promise chain that does not wait for a timer. */
export function settled(): Promise<void> {
  return new Promise((resolve) => setImmediate(resolve));
}
