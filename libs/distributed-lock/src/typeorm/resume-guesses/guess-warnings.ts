// Warns about a call that entered on a guess, and ended without confirming it. `admission.ts` calls it.

import { WarnOnce, type Hold, warn } from '../../core/index.js';
import type { GuardPort } from './guard-port.js';

/** Bounds memory and log volume. */
const MOST_SITES = 1_000;

const warnedSitesOf = new WeakMap<GuardPort, WarnOnce>();

/** Warns once per call site and DataSource. The fix is an option of that DataSource's guard. */
export function warnOfGuess({ key, template }: Hold, site: string, guard: GuardPort): void {
  const warnedSites = warnedSitesOf.get(guard) ?? new WarnOnce(MOST_SITES);
  warnedSitesOf.set(guard, warnedSites);
  const place = site.includes(':') ? site : template; // the stack may show no frame of the application
  if (!warnedSites.isFirst(place)) return;
  warn('RESUME_GUESSED', { key, site });
}
