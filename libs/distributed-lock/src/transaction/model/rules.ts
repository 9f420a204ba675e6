// What differs between the transactions of TypeORM, the adapters and MongoDB. Each rule itself is written once, in
// pins.ts, resume.ts or inner-work.ts. ADR 37 gives the reasons for the differences.

import type { LossReason } from '../../core/index.js';
import type { Effect } from './statement.js';

/** What a statement does under a lock. `fenced`: it carries the lock's token, or needs its pin. */
export type Use = Effect | 'fenced';

export interface Rules {
  /** When the transaction of an idempotent call pins the locks of enclosing calls: before its work, or after it. */
  readonly pinsOuterLocks: 'first' | 'last';
  /** The ends of a lock that roll its transaction back at once. Any other loss fails the next write, or the COMMIT. */
  readonly interruptedBy: 'any end' | readonly LossReason[];
  /** Whether a call resumes a lock that its transaction retains. */
  readonly resumes: boolean;
  /**
   * Whether the transaction around a call is tracked although the call may not resume its locks. If it rolls back while
   * the call waits for the lock, the call's writes on the same connection must not autocommit.
   */
  readonly tracksEnclosing: boolean;
  /** What happens to a statement that bypasses the transaction which retains its lock. */
  readonly onBypass: 'wait if tables overlap' | 'wait at BEGIN, reject later';
  /** What happens to a statement whose lock is newer than its snapshot. `configured`: see `Backend.protectsAllTables`. */
  readonly underOlderSnapshot: Readonly<Record<Use, 'reject' | 'configured' | 'warn' | 'allow'>>;
  /** The word for a rejected write, in messages. */
  readonly write: 'write' | 'command';
}

export const TRANSACTION_RULES = {
  typeorm: {
    pinsOuterLocks: 'last',
    // A forced release in another process is seen here as `taken-over`.
    interruptedBy: ['max-hold', 'released-by-hand', 'taken-over'],
    resumes: true,
    tracksEnclosing: true,
    onBypass: 'wait if tables overlap',
    underOlderSnapshot: { fenced: 'reject', write: 'configured', unknown: 'allow', read: 'allow' },
    write: 'write',
  },
  adapter: {
    pinsOuterLocks: 'first',
    interruptedBy: 'any end',
    resumes: true,
    tracksEnclosing: false,
    onBypass: 'wait at BEGIN, reject later',
    underOlderSnapshot: { fenced: 'reject', write: 'reject', unknown: 'warn', read: 'allow' },
    write: 'write',
  },
  mongodb: {
    pinsOuterLocks: 'first',
    interruptedBy: 'any end',
    resumes: false,
    tracksEnclosing: false,
    onBypass: 'wait at BEGIN, reject later',
    underOlderSnapshot: { fenced: 'reject', write: 'reject', unknown: 'warn', read: 'allow' },
    write: 'command',
  },
} as const satisfies Record<string, Rules>;
