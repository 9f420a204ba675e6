// The rules that fenced transactions follow with every database library: pin before the work, and the idle limit.
// The TypeORM guard and the adapters use them.

import { type Lease, NumberRule } from '../../core/index.js';
import { isSerializationFailure } from '../connections/transient.js';

/** The option `idleLimitMs`, where it is a number. Its default depends on the lock: see {@link idleLimitFor}. */
export const IDLE_LIMIT_RULE = new NumberRule('idleLimitMs', {
  type: 'duration',
  default: undefined,
  atLeast: 1,
});

/** Two thirds of the usual TTL. For owners that have no TTL, or one that is not known here. */
export const USUAL_IDLE_LIMIT_MS = 10_000;

/**
 * How long an owner may be idle inside a transaction: two thirds of its TTL. No successor gets the lock earlier than
 * that.
 */
export function maxIdleMs({ hold }: Lease): number {
  return (hold.claim.ttlMs * 2) / 3;
}

/**
 * The idle limit of a transaction. Undefined if that is turned off, or if no lock or record depends on the transaction.
 *
 * @param configuredMs the option `idleLimitMs`
 * @param neededMs the shortest limit of its locks and its record. Infinity without any.
 */
export function idleLimitFor(configuredMs: number | false | undefined, neededMs: number): number | undefined {
  return configuredMs === false || neededMs === Infinity ? undefined : (configuredMs ?? neededMs);
}

interface PinnedSteps<Tx, T> {
  /** True if the transaction was already open, so it cannot be retried. */
  readonly isJoined?: boolean;
  transaction(body: (tx: Tx) => Promise<T>): Promise<T>;
  /** Limits idling and locks the fence rows. */
  pin(tx: Tx): Promise<void>;
  work(tx: Tx): Promise<T>;
}

/** Runs a fenced transaction of any database library. The work runs at most once, and only after the pin. */
export function runPinned<Tx, T>(steps: PinnedSteps<Tx, T>): Promise<T> {
  let entered = false;
  const run = (): Promise<T> =>
    steps.transaction(async (tx) => {
      await steps.pin(tx);
      entered = true;
      return steps.work(tx);
    });
  return run().catch((error: unknown) => {
    // The fence was raised after the transaction took its snapshot, and before the pin. Only a new transaction gets a new snapshot.
    if (steps.isJoined || entered || !isSerializationFailure(error)) throw error;
    return run();
  });
}
