// Warns about a call that entered on a guess, and ended without confirming it. `admission.ts` calls it.

import { printable, WarnOnce, type Hold } from '../../core/index.js';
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
  process.emitWarning(
    printable(
      `A call resumed "${key}" from an open transaction on a guess, and never used that transaction. If it is unrelated work, two ` +
        `callers shared one lock. At: ${site}. Fix: pass the transaction's manager to the calls that belong to it, and set ` +
        "DistributedLockTypeOrmModule.forRoot({ resume: 'explicit' }).",
    ),
    { type: 'GuessedResume', code: 'LOCK_RESUME_GUESSED' },
  );
}
