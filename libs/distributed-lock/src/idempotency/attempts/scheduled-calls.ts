// Idempotent calls inside a scheduled run: keys them by their tick, and warns if one gets the record of an earlier
// tick. `IdempotencyService` calls it.

import { exactKey, warnOnce, type Clock, type ScheduledRun } from '../../core/index.js';
import { IdempotencyKeyInvalidError } from '../outcomes/idempotency-errors.js';
import type { StoredRecord } from '../store/idempotency-store.js';
import type { IdempotentCall } from '../records/record-identity.js';

/**
 * The clock difference that is allowed between replicas. A record that is at most this much older than the tick counts as one
 * of that tick.
 */
const CLOCK_SKEW_MS = 100;
/**
 * Because clocks differ, a record counts as possibly expired early: by a tenth of its retention, and at most by this.
 */
const MAX_SKEW_MARGIN_MS = 60_000;

/**
 * Appends the planned time of the current tick to the call's key, as in `fee:42@2026-03-02T06:00:00.000Z`.
 *
 * @param recoveredKey the key of the call that a recovery repeats. If given, the tick is taken from this key
 *
 * @throws {IdempotencyKeyInvalidError} the call is not part of a scheduled run
 */
export function keyedByTick(
  call: string | IdempotentCall,
  run: ScheduledRun | undefined,
  recoveredKey?: string,
): IdempotentCall {
  const {
    key: given,
    operation,
    caller,
    tenant,
    scope,
  }: IdempotentCall = typeof call === 'string' ? { key: call } : call;
  const { key, template } = exactKey(given);
  const tick = recoveredKey?.split('@').at(-1) ?? run?.plannedAt.toISOString();
  if (tick === undefined) {
    throw new IdempotencyKeyInvalidError(
      `${operation ?? `"${key}"`} has perTick, and was called outside a scheduled run. The work did not start. A direct call ` +
        'of a job is no scheduled run, and neither is a @Cron or @Interval method without @Locked. To allow direct calls, remove ' +
        'perTick, and put the period into the key.',
    );
  }
  return {
    key: { key: `${key}@${tick}`, template },
    operation,
    caller,
    tenant,
    scope,
  };
}

/**
 * Rejects a call of a repeated tick if the record of its first run may have expired. It could otherwise run twice.
 *
 * @throws {IdempotencyKeyInvalidError}
 */
export function requireRetainedRecord(
  run: ScheduledRun,
  clock: Clock,
  key: string,
  retentionMs: number,
): void {
  const marginMs = Math.min(MAX_SKEW_MARGIN_MS, retentionMs / 10);
  if (run.origin !== 'repeat' || clock.wallMs() - run.plannedAt.getTime() < retentionMs - marginMs) return;
  throw new IdempotencyKeyInvalidError(
    `"${key}" belongs to a tick that is about as old as its retentionMs of ${retentionMs} ms, or older. It may have run already, and ` +
      'its record may have expired. The work did not start. Check its effect by hand.',
  );
}

/** For each run, the methods whose replay was checked. A method is checked once, even if it is called with many keys. */
const checked = new WeakMap<ScheduledRun, Set<string>>();

interface Replay {
  readonly label: string;
  readonly retentionMs: number;
  readonly readRecord: () => Promise<StoredRecord | null>;
}

/**
 * Warns if a scheduled run was replayed a result that an earlier tick stored. The record's age is computed from its
 * remaining TTL, so it does not depend on the clock of the replica that stored it.
 */
export async function warnIfOfEarlierTick(
  run: ScheduledRun,
  clock: Clock,
  { label, retentionMs, readRecord }: Replay,
): Promise<void> {
  const labels = checked.get(run) ?? new Set();
  if (labels.has(label)) return;
  checked.set(run, labels.add(label));
  const record = await readRecord().catch(() => null); // If the read fails, the next tick checks again.
  if (record?.state !== 'done') return;
  const storedAtMs = clock.wallMs() - (retentionMs - record.expiresInMs);
  if (storedAtMs < run.plannedAt.getTime() - CLOCK_SKEW_MS) warnOnce('RUN_REPLAYED', { call: label });
}
