// What this folder needs from the guard. `guard/resume/resume-rules.ts` provides it.

import type { QueryRunner } from 'typeorm';

import type { Lease, RetainedLocks } from '../../core/index.js';
import type { ClassifiedSql } from '../../sql/index.js';
import type { FencedEntity } from '../fence/index.js';
import type { RowChange } from './row-changes.js';

export interface OpenTransaction {
  readonly begunAt: number;
  readonly over: boolean;
  readonly rolledBack: boolean;
  /** True once its manager was passed to a locked call. */
  readonly isPassed: boolean;
  readonly end: { readonly locks: RetainedLocks };
}

export interface GuardPort {
  transactionOf(runner: QueryRunner): OpenTransaction | undefined;
  /** The transactions that the async context shows, the innermost first. */
  enclosing(): readonly OpenTransaction[];
  /** A value of the async context: the query runners that this code has connected, the latest first. */
  readonly connected: {
    getStore(): readonly QueryRunner[] | undefined;
    enterWith(runners: readonly QueryRunner[]): void;
  };
  /** The application code that is running. Its text is formatted on first use. */
  callSite(): { readonly text: string };
  /** True for the table of an entity, given in lower case. False for a view and for any unknown name. */
  isEntityTable(name: string): boolean;
}

/** A statement that is about to be sent. */
export interface ObservedStatement {
  readonly sql: ClassifiedSql;
  readonly leases: readonly Lease[];
  /** True if the application receives rows from it. What `save()` loads for itself does not count. */
  readonly isRead: boolean;
  /** True if it shows no write, but calls a function or a procedure, which may use any table. */
  readonly callsRoutine: () => boolean;
  /** Set if it writes fenced rows, or their many-to-many relations. */
  readonly change: RowChange | undefined;
  /** Set if it carries fencing tokens. */
  readonly write: { readonly entity: FencedEntity; readonly leases: readonly Lease[] } | undefined;
}
