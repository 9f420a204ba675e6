/*
 * A provisional call and the transaction share one fencing token, so the fence cannot stop one from overwriting the other. This file does,
 * for fenced entities. `WatchedTransaction` owns it.
 *
 * It compares columns, not rows: the text of a statement does not show which rows it selects.
 */
import { type Hold, nextMoment } from '../../locks/index.js';
import type { FencedEntity } from '../fence/index.js';
import type { GuardPort, ObservedStatement, OpenTransaction } from './guard-port.js';
import { tablesNamedIn } from './table-names.js';

/** `SET "paid" = …`. The second group is set for `"paid" = "paid" + 1`, which cannot lose an update. */
const ASSIGNMENT = /(?:\bset|\bupdate|,)\s*["`]?([^\s"`,=()]+)["`]?\s*=\s*(["`]?\1["`]?\s*[-+])?/gi;
/** Stands for the tables behind a view, a function or an unknown name. */
const ANY_TABLE = '';

interface ColumnChange {
  readonly entity: FencedEntity;
  readonly column: string;
  readonly hold: Hold;
}

/** What the transaction, or one provisional call on other connections, has read and changed. */
class History {
  /** By table, when it was first read. */
  readonly firstReads = new Map<string, number>();
  /** By table, when it was last read under a lock. */
  readonly lockedReads = new Map<string, number>();
  /** By lock, entity and column. */
  readonly #changedAt = new Map<Hold, Map<string, number>>();

  noteChange({ entity, column, hold }: ColumnChange): void {
    const columns = this.#changedAt.get(hold) ?? new Map<string, number>();
    this.#changedAt.set(hold, columns.set(`${entity.name} ${column}`, nextMoment()));
  }

  changedAt({ entity, column, hold }: ColumnChange): number | undefined {
    return this.#changedAt.get(hold)?.get(`${entity.name} ${column}`);
  }
}

export class LostUpdates {
  readonly #own = new History();
  /** The changes of all provisional calls. */
  readonly #guestChanges = new History();
  /** By resumption. */
  readonly #guests = new WeakMap<object, History>();

  constructor(
    private readonly transaction: OpenTransaction,
    private readonly guard: GuardPort,
  ) {}

  /** Records a statement of the transaction. True if it may overwrite a change of a provisional call that it has not seen. */
  beforeOwn(statement: ObservedStatement): boolean {
    const { firstReads, lockedReads } = this.#own;
    return this.#record(statement, this.#own, this.#own, (change, table) => {
      const changedAt = this.#guestChanges.changedAt(change);
      if (changedAt === undefined) return false;
      const hadRead = [table, ANY_TABLE].some((name) => (firstReads.get(name) ?? Infinity) < changedAt);
      return statement.hasStaleValues || (hadRead && (lockedReads.get(table) ?? 0) < changedAt);
    });
  }

  /**
   * Records a statement of a provisional call on another connection. True if it may overwrite a change of the transaction that the call has
   * not seen. A read that names the table has waited for COMMIT, but one through a view or a function has not.
   */
  beforeGuest(resumption: object, statement: ObservedStatement): boolean {
    const guest = this.#guests.get(resumption) ?? new History();
    this.#guests.set(resumption, guest);
    if (statement.isRead && this.transaction.over && !guest.firstReads.has(ANY_TABLE)) return false;
    return this.#record(
      statement,
      guest,
      this.#guestChanges,
      (change, table) =>
        !this.transaction.rolledBack &&
        this.#own.changedAt(change) !== undefined &&
        guest.firstReads.has(ANY_TABLE) &&
        !guest.lockedReads.has(table),
    );
  }

  #record(
    { sql, leases, isRead, write }: ObservedStatement,
    reader: History,
    writer: History,
    isUnseen: (change: ColumnChange, table: string) => boolean,
  ): boolean {
    if (isRead) {
      const isLocked = leases.some(({ over }) => !over);
      this.#noteRead(reader, sql, isLocked);
    }
    if (!write) return false;
    const { entity } = write;
    const table = entity.metadata.tableName.toLowerCase();
    const changes = assignmentsOf(sql, entity).flatMap((assignment) =>
      write.leases.map(({ hold }) => ({ ...assignment, entity, hold })),
    );
    if (changes.some((change) => !change.isRelative && isUnseen(change, table))) return true;
    for (const change of changes) writer.noteChange(change);
    return false;
  }

  #noteRead({ firstReads, lockedReads }: History, sql: string, isLocked: boolean): void {
    const names = [...tablesNamedIn(sql)].map((name) => (this.guard.isEntityTable(name) ? name : ANY_TABLE));
    const at = nextMoment();
    for (const table of names.length > 0 ? names : [ANY_TABLE]) {
      if (!firstReads.has(table)) firstReads.set(table, at);
      if (isLocked) lockedReads.set(table, at);
    }
  }
}

/** The data columns that an UPDATE or an upsert assigns. Every write sets the token and the update date, so those do not count. */
function assignmentsOf(
  sql: string,
  { metadata, tokenColumn }: FencedEntity,
): readonly { column: string; isRelative: boolean }[] {
  return [...sql.matchAll(ASSIGNMENT)].flatMap(([, name = '', self]) => {
    const column = metadata.columns.find(
      ({ databaseName }) => databaseName.toLowerCase() === name.toLowerCase(),
    );
    return column && column !== tokenColumn && !column.isUpdateDate && !column.isVersion
      ? { column: column.databaseName, isRelative: self !== undefined }
      : [];
  });
}
