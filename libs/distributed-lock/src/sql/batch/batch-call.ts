// Describes a store call so that `Batcher` can send it in a batch or alone. The SQL stores and the fence build these
// calls.

import type { OwnSession } from '../connections/connection.js';

export type BatchRow = Readonly<Record<string, unknown>>;

/** One kind of change to one table, in a form that takes many rows. Each dialect extends it. */
export interface Operation {
  /** The quoted name of the table. */
  readonly table: string;
  readonly keyColumn: string;
  /** Renewals have batches of their own, which get the next free connection. */
  readonly isRenewal?: boolean;
}

/** The input of an operation for one row. */
export interface Item {
  readonly key: string;
}

export interface Change {
  readonly operation: Operation;
  readonly item: Item;
}

/** One result for each change of a call. It is undefined if the change was skipped. */
export type ChangeResults = readonly (BatchRow | undefined)[];

/** A store call in two forms: as part of a batch, which never waits for a row, and alone. */
export interface BatchCall<Result> {
  /**
   * A change runs only if the one before it has succeeded. Only PostgreSQL takes more than one. A call without changes runs
   * alone.
   */
  readonly changes: readonly Change[];
  /** Undefined if the batch has not decided the call, which then runs alone. */
  read(results: ChangeResults): Result | undefined;
  alone(session: OwnSession, remainingMs: number): Promise<Result>;
}

/** Sends the batches of one dialect. */
export interface BatchSender {
  /** Calls with the same lane can share a batch. */
  laneOf(operation: Operation): unknown;
  /** False if a batch with so few changes costs more than sending them alone. */
  accepts(operation: Operation, changes: number): boolean;
  /** Resolves with the results in the order of the calls. */
  send(session: OwnSession, calls: readonly (readonly Change[])[]): Promise<readonly ChangeResults[]>;
  /** True if the error proves that the batch has changed nothing. */
  isRollback(error: unknown): boolean;
}

/** The changes of a call that changes one row. There are none if the dialect lacks the operation. */
export function changesOf<Input extends Item>(
  operation: Operation | undefined,
  item: Input,
): readonly Change[] {
  return operation ? [{ operation, item }] : [];
}

/** Runs `second` in the statement of `first`, if that succeeds. Its result is undefined if it did not take effect there. */
export function chain<First, Second>(
  first: BatchCall<First>,
  second: Pick<BatchCall<Second>, 'changes' | 'read'>,
): BatchCall<readonly [First, Second?]> {
  return {
    changes: first.changes.length > 0 ? [...first.changes, ...second.changes] : [],
    read(results) {
      const result = first.read(results);
      return result === undefined ? undefined : [result, second.read(results.slice(first.changes.length))];
    },
    alone: async (session, remainingMs) => [await first.alone(session, remainingMs)],
  };
}

/** All replicas write rows in this order, which avoids deadlocks. */
export function byKey(a: Item, b: Item): number {
  return a.key < b.key ? -1 : 1;
}
