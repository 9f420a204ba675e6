import { LockConfigInvalidError } from './errors.js';
import { requirePermits } from './permits.js';
import type { OptionRules } from './read-options.js';
import type { LockStore } from './store.js';

/** Options that can be set once for all locks. Durations are milliseconds. */
export interface LockDefaults {
  /**
   * How long the lock outlives a crashed or paused process. It is renewed every third of this time, so work
   * may run longer. Default 15 000.
   */
  readonly ttlMs?: number;
  /** The acquire timeout. 0 tries once, and `Infinity` has no limit. Default 5 000. */
  readonly waitMs?: number;
  /**
   * The maximum hold time. Then the lock is lost with the reason `max-hold`. `Infinity` has no limit. Default
   * one hour.
   */
  readonly maxHoldMs?: number;
}

/** Options of one lock. Omitted options come from the module's `defaults`. */
export interface LockOptions extends LockDefaults {
  /**
   * Makes the key a semaphore with this many concurrent holders. All callers must use the same number.
   * Permits do not fence writes. Redis and memory stores only. Default: one holder.
   */
  readonly permits?: number;
  /**
   * The minimum hold time, even if the work ends sooner. At most `ttlMs`. `@Cron` does not need it. Some
   * stores reject it, such as etcd, ZooKeeper and Consul. Default 0.
   */
  readonly minHoldMs?: number;
  /** The name of the store. Default `default`. */
  readonly store?: StoreName;
  /** The tenant of the lock key, or null for none. Default: the result of `forRoot({ tenant })`. */
  readonly tenant?: string | null;
  /** @deprecated Use `tenant: null`. */
  readonly scope?: 'global';
  /** Aborts the wait for the lock, but not the work. */
  readonly signal?: AbortSignal;
}

export const LOCK_DEFAULT_RULES: OptionRules<LockDefaults> = {
  ttlMs: 'duration',
  waitMs: 'duration',
  maxHoldMs: 'duration',
};

export const LOCK_RULES: OptionRules<LockOptions> = {
  ...LOCK_DEFAULT_RULES,
  permits: 'number',
  minHoldMs: 'duration',
  store: 'any',
  tenant: 'any',
  scope: 'any',
  signal: 'any',
};

/**
 * The names of your stores. Fill them in, and a misspelt name does not compile:
 * `declare module 'nestjs-distributed-lock' { interface LockStores { invoices: true } }`.
 *
 * @example
 * await locks.acquire('invoice:42', { store: 'invoices' });
 */
// eslint-disable-next-line @typescript-eslint/no-empty-object-type -- filled by users
export interface LockStores {}

/** Any text, unless the application has filled in {@link LockStores}. */
export type StoreName = [keyof LockStores] extends [never] ? string : keyof (LockStores & { default: true });

/** The durations of one lock, complete and checked. */
export interface LockTiming {
  readonly ttlMs: number;
  readonly waitMs: number;
  readonly minHoldMs: number;
  readonly maxHoldMs: number;
}

/**
 * Fills in defaults, and refuses what makes no sense. Only undefined means "not given": null is refused.
 *
 * @throws {LockConfigInvalidError} names the option and what it takes
 */
export function resolveTiming(options: LockOptions, defaults: LockDefaults, store: LockStore): LockTiming {
  const {
    ttlMs: usualTtlMs = 15_000,
    waitMs: usualWaitMs = 5_000,
    maxHoldMs: usualMaxHoldMs = 3_600_000,
  } = defaults;
  const { ttlMs = usualTtlMs, waitMs = usualWaitMs, maxHoldMs = usualMaxHoldMs, minHoldMs = 0 } = options;
  if (options.permits !== undefined) requirePermits(options.permits, store);
  requireDurationMs('ttlMs', ttlMs, { atLeast: store.minTtlMs, atMost: store.maxTtlMs });
  requireDurationMs('waitMs', waitMs, { atLeast: 0, infinite: true });
  requireDurationMs('minHoldMs', minHoldMs, { atLeast: 0 });
  requireDurationMs('maxHoldMs', maxHoldMs, { atLeast: 1, infinite: true });
  if (minHoldMs > ttlMs) {
    throw new LockConfigInvalidError(
      `minHoldMs (${minHoldMs}) is longer than ttlMs (${ttlMs}): a crash would free the key too early. ` +
        'Raise ttlMs to at least minHoldMs.',
    );
  }
  if (minHoldMs > 0 && !store.keepsReleasedKeys) {
    throw new LockConfigInvalidError(
      `A ${store.kind} store cannot keep a key after its release, as minHoldMs requires. Omit minHoldMs, or name another store.`,
    );
  }
  return { ttlMs, waitMs, minHoldMs, maxHoldMs };
}

/** @throws {LockConfigInvalidError} unless `value` is a number of milliseconds within the limits */
export function requireDurationMs(
  name: string,
  value: unknown,
  limits: {
    readonly atLeast: number;
    readonly atMost?: number | undefined;
    readonly infinite?: boolean;
  },
): asserts value is number {
  const { atLeast, atMost = Infinity, infinite = false } = limits;
  const isWithin = typeof value === 'number' && value >= atLeast && value <= atMost;
  if (isWithin && (value < Infinity || infinite)) return;
  const shown = typeof value === 'string' ? `'${value}'` : String(value);
  throw new LockConfigInvalidError(
    `${name} is ${shown}. Write a number of milliseconds, at least ${atLeast}` +
      `${atMost < Infinity ? `, at most ${atMost}` : ''}` +
      `${infinite ? ' (Infinity is allowed)' : ' and not Infinity'}.`,
  );
}
