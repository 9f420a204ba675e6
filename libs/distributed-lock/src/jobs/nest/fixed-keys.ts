// Rejects a scheduled `@Idempotent` method whose key is the same in every run, because later runs would only replay the
// first. schedules.ts reports each scheduled method without `@Locked`, and `DecoratedProviders` starts the watch.

import type { ModulesContainer } from '@nestjs/core';

import { LockConfigInvalidError, systemClock } from '../../core/index.js';
import {
  type Place,
  intervalMsOf,
  isCronJob,
  onCronJobAdded,
  decoratedMethodsOf,
  isIdempotent,
} from '../../nest/index.js';
import type { CronJob } from './cron-job.js';
import { runAfter, type CronTime } from './planned-runs.js';

/** A record lasts 24 hours by default, from the end of its work. */
const LONGEST_REPLAYED_GAP_MS = 25 * 3_600_000;
const COMPARED_GAPS = 7;

/** The label of each method with a fixed key, by the callback of its `CronJob`. */
const labels = new WeakMap<object, string>();

/** The scheduler passes no useful arguments, so the key can vary only if a function computes it. */
export function checkFixedKey(place: Place, callback: object): void {
  const method = decoratedMethodsOf(place.homeObject, place.name).find(isIdempotent);
  if (!method || method.options.fingerprint || (method.keyOf && !method.keyOf.parsedTemplate)) return;
  if (method.options.retentionMs !== undefined) return;
  if (isCronJob(place)) labels.set(callback, method.label);
  else if ((intervalMsOf(place) ?? 0) <= LONGEST_REPLAYED_GAP_MS) throw fixedKey(method.label);
}

/**
 * Checks each `@Cron()` when the scheduler registers it, which fails the boot. Only its `CronJob` can tell its times,
 * because the application may be unable to load the package `cron`, as under pnpm or in a bundle.
 */
export function watchFixedKeys(modules: ModulesContainer): void {
  onCronJobAdded(modules, (job, callbacks) => {
    const label = callbacks.map((callback) => labels.get(callback)).find(Boolean);
    const cronJob = job as CronJob;
    if (!label || !mayReplay(cronJob.cronTime)) return;
    cronJob.stop();
    throw fixedKey(label);
  });
}

function mayReplay(cronTime: CronTime): boolean {
  if (cronTime.realDate) return false;
  let afterMs = systemClock.wallMs();
  for (let gap = 0; gap < COMPARED_GAPS; gap += 1) {
    const { plannedAt, everyMs } = runAfter(cronTime, afterMs);
    if (everyMs <= LONGEST_REPLAYED_GAP_MS) return true;
    afterMs = plannedAt.getTime();
  }
  return false;
}

function fixedKey(label: string): LockConfigInvalidError {
  return new LockConfigInvalidError(
    `${label} is scheduled, and its @Idempotent key is the same in every run. So it would do nothing until its ` +
      'record has expired. To run it once per tick, replace @Idempotent with @Locked. If it should run only once in a ' +
      'period, set retentionMs to that period.',
  );
}
