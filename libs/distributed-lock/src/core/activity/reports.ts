// Reads and merges the reports that each process's `Reporter` publishes. `Inspector` calls it to list locks and
// waiters.

import type { LockStore } from '../store/store.js';
import { sorted } from './holders.js';
import type { LockOverview, ClusterSnapshot } from './lock-views.js';
import { ageActivity, mergeActivity, type RecentActivity } from './recent-activity.js';

/** The JSON stored in the process registry. */
export interface Report extends LockOverview {
  readonly unlisted?: number;
  /** How long its waits count as current, if longer than usual. */
  readonly validMs?: number;
  /** The recent activity. Absent if nothing has happened. The name is part of the stored format. */
  readonly past?: RecentActivity;
  /** The namespace that `past` belongs to. */
  readonly space?: string;
}

/**
 * The minimum time for which the store retains a report, long enough for the next one to arrive. A report also outlasts
 * its leases.
 */
export const MIN_RETENTION_MS = 5_000;

/** Merges all reports, adjusted for their age. Activity is limited to one namespace. */
export async function readReports(
  store: LockStore,
  timeoutMs: number,
  namespace = '',
): Promise<ClusterSnapshot | null> {
  if (!store.board) return null;
  const reports = (await store.board.read(timeoutMs)).map(({ text, ageMs }) => {
    const { past, space, unlisted = 0, validMs = MIN_RETENTION_MS, ...overview } = JSON.parse(text) as Report;
    return {
      ...older(overview, ageMs, validMs),
      unlisted: ageMs > MIN_RETENTION_MS ? 0 : unlisted,
      past: past && space === namespace ? [ageActivity(past, ageMs)] : [],
    };
  });
  const overview = sorted({
    held: reports.flatMap(({ held }) => held),
    waiting: reports.flatMap(({ waiting }) => waiting),
  });
  const unlisted = reports.reduce((sum, report) => sum + report.unlisted, 0);
  return { ...overview, unlisted, past: mergeActivity(reports.flatMap(({ past }) => past)) };
}

/** Waits expire with their report, locks with their lease. */
function older({ held, waiting }: LockOverview, ageMs: number, validMs: number): LockOverview {
  const aged = held.map((lock) => ({
    ...lock,
    holder: { ...lock.holder, heldMs: (lock.holder.heldMs ?? 0) + ageMs },
    remainingMs: lock.remainingMs - ageMs,
  }));
  return {
    held: aged.filter(({ remainingMs }) => remainingMs > 0),
    waiting: ageMs > validMs ? [] : waiting.map((one) => ({ ...one, waitedMs: one.waitedMs + ageMs })),
  };
}
