// Decides which locks a write needs when several keys were locked together, as for a transfer between two accounts.
// `WriteTokens`, `Transactions` and `GuardPolicy` call it, so that a rejection does not leave a transfer half done.

import {
  assertNotEnded,
  contextLeases,
  type Lease,
  type LocksTogether,
  MANY_KEYS,
  matchKey,
  oncePerList,
} from '../../../core/index.js';
import { MOST_MARKED_KEYS } from '../../../sql/fence/index.js';
import type { FencedEntity } from '../../fence/index.js';
import { currentWriteCall } from '../calls/write-call.js';
import type { WriteToken } from '../expression/guard-expression.js';

/** A transaction, or a write that commits by itself. */
interface AtomicUnit {
  readonly over: boolean;
  readonly rolledBack: boolean;
}

const firstWrites = new WeakMap<LocksTogether, AtomicUnit>();
/** The first write to a row of each lock that was acquired together with others. */
const ownWrites = new WeakMap<Lease['hold'], AtomicUnit>();
/** The first write under another lock of the same template, nested with this one. */
const nestedWrites = new WeakMap<Lease['hold'], AtomicUnit>();

/**
 * The locks that a write under `lease` needs: all that were acquired together with it, until one write has committed. From then on, a
 * rejection would leave half a transfer, so each write needs only the lock of its own row.
 */
export function neededWith(lease: Lease): readonly Lease[] {
  return isPartlyCommitted(lease) ? [lease] : (lease.hold.together?.leases ?? [lease]);
}

/** As {@link neededWith}, for the check before a write is sent. Many keys are checked at the first write and at COMMIT, not for each row. */
export function assertedWith(lease: Lease): readonly Lease[] {
  const together = manyKeysOf(lease);
  return together && firstWrites.get(together)?.over === false ? [lease] : neededWith(lease);
}

export function manyKeysOf({ hold: { together } }: Lease): LocksTogether | undefined {
  return together && together.leases.length >= MANY_KEYS ? together : undefined;
}

/** Keeps only as many keys of a multi-key lock as a session can be marked with. The others have the same TTL, and are terminated with them. */
export const representativesOf = oncePerList((leases: readonly Lease[]): readonly Lease[] => {
  if (leases.length <= MOST_MARKED_KEYS) return leases;
  return leases.filter(
    ({ hold: { together } }, i) => !together || leases[i - MOST_MARKED_KEYS]?.hold.together !== together,
  );
});

/**
 * As {@link assertNotEnded}. But once half a transfer has committed, the fence alone decides about the rest: a lease may be expired
 * while no other owner has begun.
 */
export function assertWritable(lease: Lease): void {
  const isBegun = isPartlyCommitted(lease) || hasCommitted(nestedWrites.get(lease.hold));
  if (!isBegun || !mayBeNewestOwner(lease)) assertNotEnded(lease);
}

/** True if one key of a multi-key lock has a committed write, and this write may be the first to another. */
export function completesTransfer({ template }: FencedEntity, key: string | null | undefined): boolean {
  return contextLeases().some(
    (lease) =>
      (key ? key === lease.key : !lease.hold.secondTo && matchKey(template, lease.key)) &&
      mayBeNewestOwner(lease) &&
      isPartlyCommitted(lease) &&
      !hasCommitted(ownWrites.get(lease.hold)),
  );
}

function mayBeNewestOwner({ over, state, execution }: Lease): boolean {
  if (over || state.kind === 'released' || execution.isTerminated) return false;
  return state.kind !== 'lease-lost' || state.reason !== 'taken-over';
}

function isPartlyCommitted({ hold: { together } }: Lease): boolean {
  return hasCommitted(together && firstWrites.get(together));
}

function hasCommitted(unit: AtomicUnit | undefined): boolean {
  return unit !== undefined && unit.over && !unit.rolledBack;
}

export const SPLIT_TRANSFER = {
  kind: 'transaction',
  problem: 'is in a second transaction under a multi-key lock, so a crash can leave half of the change',
  fix: 'Write all rows at once, save([from, to]), or in one transaction: fencedTransaction(async (manager) => …).',
} as const;

/** True if the writes under a multi-key lock are now spread over several transactions. It is too late to reject them. */
export function noteMultiKeyWrite(
  transaction: AtomicUnit | undefined,
  tokens: readonly WriteToken[],
): boolean {
  const unit = transaction ?? currentWriteCall();
  let isSplit = false;
  for (const { lease } of tokens) {
    if (!lease || !unit) continue;
    const { hold, template } = lease;
    if (hold.together && !hold.together.isOneKey) {
      noteFirst(ownWrites, hold, unit);
      if (noteFirst(firstWrites, hold.together, unit) !== unit) isSplit = true;
    } else {
      for (const other of contextLeases())
        if (other.key !== lease.key && other.template === template && !isSameKey(other, lease))
          noteFirst(nestedWrites, other.hold, unit);
    }
  }
  return isSplit;
}

function isSameKey({ hold: { together } }: Lease, other: Lease): boolean {
  return together !== undefined && together === other.hold.together;
}

function noteFirst<K extends object>(writes: WeakMap<K, AtomicUnit>, key: K, unit: AtomicUnit): AtomicUnit {
  const first = writes.get(key);
  if (first && !first.rolledBack) return first;
  writes.set(key, unit);
  return unit;
}
