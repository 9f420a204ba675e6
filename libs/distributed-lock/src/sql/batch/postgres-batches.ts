// Sends batches to PostgreSQL, for `Batcher`.

import { type OwnSession, queryPrepared } from '../connections/connection.js';
import { driverCode } from '../connections/transient.js';
import {
  type BatchRow,
  type BatchSender,
  byKey,
  type Item,
  type Operation,
  type Change,
  type ChangeResults,
} from './batch-call.js';

/** The SQL fragments of an operation. They call an input row `item`. */
export interface PostgresOperation extends Operation {
  /** The properties of an item besides `key`, as column definitions. */
  readonly columns: string;
  /** Further columns of an item, selected from the result of the change before, which is called `previous`. */
  readonly inherited?: string;
  /** Changes the rows of the relation `items`. Returns `key`, and whatever {@link result} needs. */
  write(items: string): string;
  /** A select list over `item` and `changed`, which is null where nothing was written. The column `ok` lets the next change run. */
  readonly result: string;
}

/** The changes of a batch that have the same operation, and the same operations before it. */
interface Group {
  readonly path: string;
  readonly position: number;
  readonly operation: PostgresOperation;
  readonly previous: Group | undefined;
  /** `n` is the index of the call. */
  readonly items: (Item & { readonly n: number })[];
}

/** SKIP LOCKED cannot see an uncommitted insert. A batch waits this long for one, and is then rolled back. */
const INSERT_WAIT_MS = 25;
/**
 * The `lock_timeout` for a batch's commit. PostgreSQL commits transactions that have sent NOTIFY one at a time, under a
 * lock, and `INSERT_WAIT_MS` would be too short for that wait.
 */
const COMMIT_WAIT_MS = 1_000;
/**
 * The SQLSTATEs that prove that a batch was rolled back, because its statement failed. Any other error, such as a broken
 * connection or a server shutdown, may have come after the commit.
 */
const ROLLED_BACK = /^(?:(?:0A|2\w|42|44|54|55|P0)\w{3}|40001|40P01|57014)$/;

/** Puts all operations of a batch in one statement, as data-modifying CTEs. */
export class PostgresBatches implements BatchSender {
  readonly #ids = new Map<Operation, number>();
  /** Keyed by the paths of their groups. The text does not depend on the number of calls, so it can be prepared. */
  readonly #statements = new Map<string, string>();
  #keepsPlans = true;

  laneOf(): unknown {
    return this;
  }

  /** Planning a batch costs more than planning a single statement. */
  accepts({ isRenewal = false }: Operation, changes: number): boolean {
    return changes > 1 || this.#keepsPlans || isRenewal;
  }

  isRollback(error: unknown): boolean {
    return ROLLED_BACK.test(driverCode(error));
  }

  async send(session: OwnSession, calls: readonly (readonly Change[])[]): Promise<readonly ChangeResults[]> {
    const groups = this.#group(calls);
    const shape = groups.map(({ path }) => path).join();
    const sql = this.#statements.getOrInsertComputed(shape, () => statementOf(groups));
    const parameters = groups.map(({ items }) => JSON.stringify(items.sort(byKey)));
    const [response] = (await queryPrepared(session, sql, parameters)) as [Record<string, BatchRow[] | null>];
    this.#keepsPlans = session.keepsPlans !== false;
    const results = calls.map((): BatchRow[] => []);
    for (const [index, { position }] of groups.entries())
      for (const row of response[`results_${index}`] ?? [])
        (results[row['n'] as number] as BatchRow[])[position] = row;
    return results;
  }

  /** Sorted by path, so each group comes after the one that it depends on. */
  #group(calls: readonly (readonly Change[])[]): readonly Group[] {
    const groups = new Map<string, Group>();
    for (const [n, changes] of calls.entries()) {
      let previous: Group | undefined;
      for (const [position, change] of changes.entries()) {
        const operation = change.operation as PostgresOperation;
        const path = `${previous?.path ?? ''}/${this.#ids.getOrInsert(operation, this.#ids.size)}`;
        let group = groups.get(path);
        if (!group) groups.set(path, (group = { path, position, operation, previous, items: [] }));
        group.items.push({ n, ...change.item });
        previous = group;
      }
    }
    return [...groups.values()].sort((a, b) => (a.path < b.path ? -1 : 1));
  }
}

function statementOf(groups: readonly Group[]): string {
  const ctes = groups.map(({ operation, previous }, index) => {
    const { columns, inherited, result } = operation;
    const join = previous
      ? `JOIN results_${groups.indexOf(previous)} AS previous ON previous.n = item.n AND previous.ok`
      : '';
    // OFFSET 0 keeps the planner from locking rows that the join then drops.
    return `
      items_${index} AS (
        SELECT * FROM (
          SELECT item.*${inherited ? `, ${inherited}` : ''}
          FROM json_to_recordset($${index + 1}::json) AS item (n integer, key text, ${columns}) ${join} OFFSET 0
        ) AS item WHERE ${isUnlocked(operation)}),
      changed_${index} AS (${operation.write(`items_${index}`)}),
      results_${index} AS (
        SELECT item.n, ${result} FROM items_${index} AS item LEFT JOIN changed_${index} AS changed ON changed.key = item.key)`;
  });
  const results = groups.map(
    (_, index) => `(SELECT json_agg(result) FROM results_${index} AS result) AS results_${index}`,
  );
  return (
    `WITH ${ctes.join(',')} SELECT ${results.join(', ')}, set_config('lock_timeout', '${COMMIT_WAIT_MS}', true) ` +
    `WHERE set_config('lock_timeout', '${INSERT_WAIT_MS}', true) IS NOT NULL`
  );
}

/** True if this statement has locked the row of `item`, or if there is no such row. */
function isUnlocked({ table, keyColumn }: Operation): string {
  const row = `FROM ${table} WHERE ${keyColumn} = item.key`;
  return `coalesce((SELECT true ${row} FOR NO KEY UPDATE SKIP LOCKED), (SELECT false ${row}), true)`;
}

/**
 * The clauses of an UPDATE that match the row `held` with its `item`. A cached plan may date from when the table was empty,
 * so the clauses force one primary key lookup for each item.
 */
export function matchItems(items: string, keyColumn: string, condition: string): string {
  return (
    `FROM ${items} AS item WHERE held.${keyColumn} = ANY (ARRAY(SELECT key FROM ${items})) ` +
    `AND held.${keyColumn} || '' = item.key AND (${condition}) IS TRUE`
  );
}
