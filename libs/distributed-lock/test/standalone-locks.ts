// The fixture for unit tests of `@Locked`: a `LockService` on memory stores, which serves objects made with `new`.

import { LockService } from '../src/locks/index.js';
import type { LockEvent, LockStore } from '../src/core/index.js';
import { serveStandalone } from '../src/nest/methods/app-services.js';
import { memoryStore } from '../src/stores/memory/index.js';

export interface StandaloneLocks {
  readonly locks: LockService;
  /** The default lock store of the service. */
  readonly store: LockStore;
}

/** Passes a new service to `receive` before each test, and closes it afterwards. */
export function useStandaloneLocks(
  receive: (fixture: StandaloneLocks) => void,
  otherStoreNames: readonly string[] = [],
): void {
  let locks: LockService;

  beforeEach(() => {
    const store = memoryStore();
    const others = Object.fromEntries(otherStoreNames.map((name) => [name, memoryStore()]));
    locks = new LockService({ stores: { default: store, ...others } });
    serveStandalone(locks);
    receive({ locks, store });
  });
  afterEach(async () => {
    serveStandalone(undefined);
    await locks.close(0);
  });
}

/** A list that collects the events of `locks` from now on. */
export function recordEvents(locks: LockService): LockEvent[] {
  const events: LockEvent[] = [];
  locks.events.subscribe((event) => events.push(event));
  return events;
}

/** True if `key` is locked in `store`. It finds out by trying to acquire the key as another owner. */
export async function isTakenIn(store: LockStore, key: string): Promise<boolean> {
  const claim = { key, ownerId: 'another owner', ttlMs: 1_000 };
  const response = await store.tryAcquire(claim, 100);
  if (response.kind === 'granted') await store.release({ ...claim, keepForMs: 0 }, 100);
  return response.kind === 'busy';
}
