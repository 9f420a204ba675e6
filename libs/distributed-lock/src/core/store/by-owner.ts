// A map for the state that a store needs for each grant, such as its session. The Consul and ZooKeeper stores use it.

import type { LockClaim } from './store.js';

/** Identifies a grant by its key and owner id. */
export type LockClaimer = Pick<LockClaim, 'key' | 'ownerId'>;

export function nameOfOwner({ key, ownerId }: LockClaimer): string {
  return JSON.stringify([key, ownerId]);
}

const SWEEP_EVERY = 256;

/**
 * A store's state for each lock of this process. Expired values are swept, because a release may never get a
 * response.
 */
export class ByOwner<Value> {
  readonly #known = new Map<string, Value>();
  #remembered = 0;

  constructor(private readonly isExpired: (value: Value) => boolean) {}

  get values(): Iterable<Value> {
    return this.#known.values();
  }

  of(owner: LockClaimer): Value | undefined {
    return this.#known.get(nameOfOwner(owner));
  }

  remember(owner: LockClaimer, value: Value): void {
    this.#known.set(nameOfOwner(owner), value);
    this.#remembered += 1;
    if (this.#remembered % SWEEP_EVERY > 0) return;
    for (const [name, known] of this.#known) if (this.isExpired(known)) this.#known.delete(name);
  }

  forget(owner: LockClaimer): void {
    this.#known.delete(nameOfOwner(owner));
  }

  clear(): void {
    this.#known.clear();
  }
}
