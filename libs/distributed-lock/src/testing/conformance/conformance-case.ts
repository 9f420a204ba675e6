import type { LockStore } from '../../core/index.js';

/**
 * What a conformance case needs of the store under test. One harness serves all cases, one after the other.
 *
 * @example
 * const harness: LockStoreHarness = {
 *   connect: async () => myStore(server.url),
 *   evict: (key) => server.delete(`lock:${key}`),
 *   restart: () => server.restart(),
 *   tokenFloor: () => 0,
 *   tellsRemainingTime: true,
 * };
 */
export interface LockStoreHarness {
  /** A store on a connection of its own, as another process would have. Cases close what they connect. */
  connect(): Promise<LockStore>;
  /** Ends the grant of `key` behind its holder's back: deletes it, or takes it over. */
  evict(key: string): Promise<void>;
  /** Restarts the server, with whatever data it persists. */
  restart(): Promise<void>;
  /** What every new token exceeds: a little less than the present microsecond where tokens come from a clock, else 0. */
  tokenFloor(): number;
  /** False if a busy response does not include the remaining time. */
  readonly tellsRemainingTime: boolean;
  /** How long after its ttl the store may end a grant, because it looks only now and then; at most 500 ms. Default 0. */
  readonly endsLateByMs?: number;
  /** Whether `key` is held, read directly from the server. Optional. */
  peek?(key: string): Promise<'taken' | 'free'>;
}

/** One promise that a store of locks has to keep. Any test runner can run it. */
export interface ConformanceCase {
  readonly name: string;
  /** @deprecated Never set. Use `name`. */
  readonly cases?: readonly string[];
  /** @throws {AssertionError} the store breaks the promise */
  run(harness: LockStoreHarness): Promise<void>;
}
