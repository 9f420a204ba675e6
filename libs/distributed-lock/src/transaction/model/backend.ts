// The port between the rules of a transaction and the library that sends its statements. TypeORM's guard implements it,
// and so does `Nesting` for the adapters and MongoDB.

import type { Hazard } from './errors.js';
import type { PinnedToken } from './pinned-token.js';
import type { RunInContext } from './retained-locks.js';
import type { Rules } from './rules.js';
import type { Transaction } from './transaction.js';

/** A statement that breaks a rule. */
export interface Breach<Entity = string> extends Hazard {
  /** The lock that it runs under, or a received token, which has no template. */
  readonly lease: PinnedToken & { readonly template?: string };
  /** The entity or table that it writes, if that is known. */
  readonly entity?: Entity | string | undefined;
  /** True if the lock was lost. */
  readonly isStale?: boolean;
}

/** The transactions of one database. */
export interface Backend<T extends Transaction, Entity = string> {
  readonly rules: Rules;
  /** What a call should do that waits for a retained lock, and one that bypasses the transaction which retains it. */
  readonly advice: { readonly retained: string; readonly bypass: string };
  /** Whether a write without a token counts like a fenced one. */
  readonly protectsAllTables?: boolean;
  /** Whether this is a transaction of this database. */
  has(transaction: object | undefined): transaction is T;
  /** The open transaction whose manager, `tx` or session is `hint`, or is in that list. */
  find(hint: unknown): T | undefined;
  /** The open transaction that `currentManager`, or a library such as nestjs-cls, gives the current code. */
  presumed(): T | undefined;
  /** The transactions that this code runs in, the innermost first. */
  enclosing(): readonly T[];
  /** See `ResumeRules.contextFor`. */
  contextFor?(hint: unknown): RunInContext | undefined;
  /** Whether all reads of the transaction see one snapshot. Absent if no statement can wait. */
  hasOneSnapshot?(transaction: T): Promise<boolean>;
  /** Throws `error()`. In observing mode, it only reports. */
  enforce(breach: Breach<Entity>, error: () => Error): void;
  report(breach: Breach<Entity>): void;
}
