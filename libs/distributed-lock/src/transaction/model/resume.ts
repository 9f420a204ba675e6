// Decides which calls may resume a lock that a transaction retains. `LockService` asks it before each lock.
//
// A transaction that began before a lock and is used under it retains that lock until COMMIT or ROLLBACK
// (inner-work.ts). A later call of the same transaction would wait for it forever, so it resumes the lock instead, if no
// other call is using it (retained-locks.ts). The call must be linked to the transaction in one of these ways:
//
// 1. It passes the transaction, as an argument of the locked method or as the option `transaction`. This is proof.
// 2. The backend presumes it. The call is provisional: it runs, but its link is unproven until its first statement in
//    the transaction.
//
// Every other call waits until the transaction has ended. ADR 37 gives the reasons.

import type { Backend } from './backend.js';
import type { Candidate, PendingCall, ResumeRules } from './retained-locks.js';
import type { Transaction } from './transaction.js';

/** Undefined if the transactions of this database retain no lock. */
export function resumeRulesOf<T extends Transaction, Entity>(
  backend: Backend<T, Entity>,
): ResumeRules | undefined {
  if (!backend.rules.resumes) return undefined;
  return {
    contextFor: (hint) => backend.contextFor?.(hint),

    candidates(hint, releasedBy) {
      const passed = backend.find(hint);
      if (passed) {
        passed.isPassed = true;
        return candidatesOf(passed, 'passed');
      }
      const presumed = backend.presumed();
      // After acquire(), nobody can tell which statements belong to the lease, so the link would stay unproven.
      if (presumed && releasedBy === 'library') return candidatesOf(presumed, 'provisional');
      const enclosing = backend.rules.tracksEnclosing ? backend.enclosing()[0] : undefined;
      return enclosing ? candidatesOf(enclosing, 'none') : [];
    },

    timeoutAdvice({ candidates, local }: PendingCall) {
      const retainers = [...(local?.hold?.retainedBy ?? [])].filter((one) => backend.has(one.transaction));
      const mayResume = candidates.some(
        ({ locks, evidence }) => evidence !== 'none' && retainers.includes(locks),
      );
      if (retainers.length === 0 || mayResume) return undefined;
      return `An open transaction of this process retains the lock until it ends. If this call belongs to it, ${backend.advice.retained}`;
    },
  };
}

/** Also the locks that the transaction began under. A call that did not resume them would wait for its own transaction. */
function candidatesOf(
  { end, inheritedLocks }: Transaction,
  evidence: Candidate['evidence'],
): readonly Candidate[] {
  const all = !inheritedLocks || inheritedLocks.isEmpty ? [end.locks] : [end.locks, inheritedLocks];
  return all.map((locks) => ({ locks, evidence }));
}
