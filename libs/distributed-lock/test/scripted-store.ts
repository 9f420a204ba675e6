// A `LockStore` whose commands a unit test can delay, fail or replace. lock-bench.ts builds on it.

import type {
  Busy,
  LockClaim,
  Clock,
  Grant,
  LockStore,
  ReleaseAnswer,
  ReleaseRequest,
  RenewalAnswer,
} from '../src/core/index.js';
import { memoryStore } from '../src/stores/memory/index.js';

/** Stands in for one command of the store: `forward` does what a healthy store would do. */
type Script<Request, Response> = (request: Request, forward: () => Promise<Response>) => unknown;

/** Behaves like a healthy store unless a test scripts a command, and records each command. */
export class ScriptedStore implements LockStore {
  readonly kind = 'scripted';
  readonly minTtlMs = 1;
  readonly keepsReleasedKeys: boolean = true;
  readonly acquires: LockClaim[] = [];
  readonly renewals: { readonly claims: readonly LockClaim[]; readonly atMs: number }[] = [];
  readonly releases: ReleaseRequest[] = [];
  closed = 0;
  onAcquire: Script<LockClaim, Grant | Busy> = (_, forward) => forward();
  onRenew: Script<readonly LockClaim[], readonly RenewalAnswer[]> = (_, forward) => forward();
  onRelease: Script<ReleaseRequest, ReleaseAnswer> = (_, forward) => forward();
  onClose: () => Promise<void> = () => Promise.resolve();
  readonly #healthy: LockStore;
  readonly #owners = new Map<string, string>();

  constructor(private readonly clock: Clock) {
    this.#healthy = memoryStore({ clock });
  }

  tryAcquire(claim: LockClaim, timeoutMs: number): Promise<Grant | Busy> {
    this.acquires.push(claim);
    return this.onAcquire(claim, () => this.#acquire(claim, timeoutMs)) as Promise<Grant | Busy>;
  }

  renew(claims: readonly LockClaim[], timeoutMs: number): Promise<readonly RenewalAnswer[]> {
    this.renewals.push({ claims, atMs: this.clock.monotonicMs() });
    const forward = (): Promise<readonly RenewalAnswer[]> => this.#healthy.renew(claims, timeoutMs);
    return this.onRenew(claims, forward) as Promise<readonly RenewalAnswer[]>;
  }

  release(request: ReleaseRequest, timeoutMs: number): Promise<ReleaseAnswer> {
    this.releases.push(request);
    const forward = (): Promise<ReleaseAnswer> => this.#healthy.release(request, timeoutMs);
    return this.onRelease(request, forward) as Promise<ReleaseAnswer>;
  }

  close(): Promise<void> {
    this.closed += 1;
    return this.onClose();
  }

  /** Frees the key behind its owner's back, as an operator or an eviction would. */
  async drop(key: string): Promise<void> {
    await this.#healthy.release({ key, ownerId: this.#owners.get(key) ?? '', keepForMs: 0 }, 1_000);
  }

  /** Gives the key to another owner, whoever holds it. */
  async giveToAnother(key: string, ttlMs = 3_600_000): Promise<void> {
    await this.drop(key);
    await this.#acquire({ key, ownerId: 'another', ttlMs }, 1_000);
  }

  /** Whether a new caller would find the key busy now. */
  async taken(key: string): Promise<boolean> {
    const claim: LockClaim = { key, ownerId: 'a passer-by', ttlMs: 1_000 };
    if ((await this.#healthy.tryAcquire(claim, 1_000)).kind === 'busy') return true;
    await this.#healthy.release({ ...claim, keepForMs: 0 }, 1_000);
    return false;
  }

  async #acquire(claim: LockClaim, timeoutMs: number): Promise<Grant | Busy> {
    const response = await this.#healthy.tryAcquire(claim, timeoutMs);
    if (response.kind === 'granted') this.#owners.set(claim.key, claim.ownerId);
    return response;
  }
}

/** A response that never arrives. */
export function noResponse(): Promise<never> {
  return new Promise(() => undefined);
}

export function connectionRefused(): Promise<never> {
  return Promise.reject(new Error('connection refused'));
}

/** Does what `step` does, `delayMs` later. */
export function after<T>(clock: Clock, delayMs: number, step: () => Promise<T>): Promise<T> {
  return new Promise((resolve, reject) => {
    clock.schedule(delayMs, () => void step().then(resolve, reject));
  });
}
