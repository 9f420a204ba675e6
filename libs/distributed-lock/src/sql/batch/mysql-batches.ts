// Sends batches to MySQL and MariaDB, for `Batcher`.

import type { OwnSession, SqlSession } from '../connections/connection.js';
import { driverCode, isTransient } from '../connections/transient.js';
import {
  type BatchRow,
  type BatchSender,
  byKey,
  type Item,
  type Operation,
  type Change,
  type ChangeResults,
} from './batch-call.js';

export interface MysqlOperation<Input extends Item = Item> extends Operation {
  /** True if even a lone call saves a round trip by MariaDB's RETURNING. */
  readonly savesRead?: boolean;
  /** Writes at most once. Resolves with a row for each item that it has decided, which has its key in the column `key`. */
  run(batch: MysqlBatch, items: readonly Input[]): Promise<readonly BatchRow[]>;
}

/** `old` servers have neither RETURNING (MariaDB 10.5) nor NOWAIT (MySQL 8), and get no batches. */
type Server = 'mariadb' | 'mysql' | 'old';

/** Errors that may come after the commit, or that end the connection. */
const UNKNOWN_OUTCOME =
  /^ER_(?:CONNECTION_KILLED|SERVER_SHUTDOWN|QUERY_INTERRUPTED|ERROR_DURING_COMMIT|NET_)/;

/** Sends one multi-row statement for each operation. */
export class MysqlBatches implements BatchSender {
  #server: Server | undefined;

  laneOf(operation: Operation): unknown {
    return operation;
  }

  accepts(operation: Operation, changes: number): boolean {
    if (this.#server === 'old') return false;
    if (changes > 1 || operation.isRenewal) return true;
    return this.#server !== 'mysql' && (operation as MysqlOperation).savesRead === true;
  }

  isRollback(error: unknown): boolean {
    const code = driverCode(error);
    return code.startsWith('ER_') && !UNKNOWN_OUTCOME.test(code);
  }

  async send(session: OwnSession, calls: readonly (readonly Change[])[]): Promise<readonly ChangeResults[]> {
    const server = (this.#server ??= await serverOf(session));
    const changes = calls.flat();
    const operation = changes[0]?.operation as MysqlOperation;
    if (!this.accepts(operation, calls.length)) return [];
    const decided = new Map<string, BatchRow>();
    // A write cannot skip locked rows. It fails at once, so halving the batch finds them quickly.
    const run = async (items: readonly Item[]): Promise<void> => {
      if (items.length === 0) return;
      const batch = new MysqlBatch(session, server, operation, items);
      try {
        const rows = await operation.run(batch, items);
        for (const row of rows) decided.set(String(row['key']), row);
      } catch (error) {
        if (!this.isRollback(error)) throw error;
        const isLocked = isTransient(error) || driverCode(error) === 'ER_LOCK_NOWAIT';
        const hasWaited = server === 'mysql' && driverCode(error) === 'ER_LOCK_WAIT_TIMEOUT';
        if (!isLocked || hasWaited || items.length === 1) return;
        // Halving takes too many round trips for a renewal. Its rows exist, so one read finds the locked ones.
        const unlocked = operation.isRenewal ? await batch.unlocked() : items;
        if (unlocked.length < items.length) return run(unlocked);
        await run(items.slice(0, items.length >> 1));
        await run(items.slice(items.length >> 1));
      }
    };
    await run(changes.map(({ item }) => item).sort(byKey));
    return changes.map(({ item }) => [decided.get(item.key)]);
  }
}

/** The statements of one batch. A write rejects if one of the rows is locked. */
class MysqlBatch {
  readonly #keys: Buffer[];
  /** The optimizer would scan a small table, and so lock the rows of other keys. */
  readonly #table: string;
  readonly #key: string;

  constructor(
    private readonly session: SqlSession,
    private readonly server: Server,
    { table, keyColumn }: Operation,
    private readonly items: readonly Item[],
  ) {
    this.#keys = items.map(({ key }) => Buffer.from(key));
    this.#table = `${table} AS held FORCE INDEX (PRIMARY)`;
    this.#key = keyColumn;
  }

  /** Reads the rows of the batch. */
  async select(columns: string, locking = ''): Promise<readonly BatchRow[]> {
    const sql = `SELECT ${this.#key} AS \`key\`, ${columns} FROM ${this.#table} WHERE ${this.#key} IN (?) ${locking}`;
    return (await this.session.query(sql, [this.#keys])) as BatchRow[];
  }

  /** The items whose row exists and is not locked. MariaDB 10.5 cannot skip locked rows, and so gives all items. */
  async unlocked(): Promise<readonly Item[]> {
    try {
      const rows = await this.select('1', 'FOR UPDATE SKIP LOCKED');
      const keys = new Set(rows.map((row) => String(row['key'])));
      return this.items.filter(({ key }) => keys.has(key));
    } catch (error) {
      if (driverCode(error) === 'ER_PARSE_ERROR' || isTransient(error)) return this.items;
      throw error;
    }
  }

  /** Runs an INSERT, and resolves with the rows of the batch as they are afterwards. */
  async upsert(sql: string, parameters: unknown[], columns: string): Promise<readonly BatchRow[]> {
    if (this.server === 'mariadb')
      return (await this.write(
        `${sql} RETURNING ${this.#key} AS \`key\`, ${columns}`,
        parameters,
      )) as BatchRow[];
    await this.write(sql, parameters);
    return this.select(columns);
  }

  /** Updates the row `held` of each `item`, and resolves with their number. Each of `items` has the column `item_key`. */
  async update(items: readonly BatchRow[], set: string, condition: string): Promise<number> {
    const [source, parameters] = derivedTable(items);
    const sql = `UPDATE ${source} STRAIGHT_JOIN ${this.#table} ON held.${this.#key} = item.item_key SET ${set} WHERE ${condition}`;
    return ((await this.write(sql, parameters)) as { readonly affectedRows: number }).affectedRows;
  }

  async write(sql: string, parameters: unknown[]): Promise<unknown> {
    if (this.server === 'mariadb')
      return this.session.query(
        `SET STATEMENT innodb_lock_wait_timeout = 0, lock_wait_timeout = 0 FOR ${sql}`,
        parameters,
      );
    // On MySQL, a write waits for at least a second.
    await this.select('1', 'FOR UPDATE NOWAIT');
    return this.session.query(sql, parameters);
  }
}

/** The table `item` and its parameters. All rows have the same columns. Texts are sent as bytes. */
export function derivedTable(rows: readonly BatchRow[]): [string, unknown[]] {
  const names = Object.keys(rows[0] ?? {});
  const first = `SELECT ${names.map((name) => `? AS ${name}`).join(', ')}`;
  const others = ` UNION ALL SELECT ${names.map(() => '?').join(', ')}`.repeat(rows.length - 1);
  const values = rows.flatMap((row) => Object.values(row));
  return [
    `(${first}${others}) AS item`,
    values.map((value) => (typeof value === 'string' ? Buffer.from(value) : value)),
  ];
}

async function serverOf(session: SqlSession): Promise<Server> {
  const [row] = (await session.query('SELECT VERSION() AS version')) as BatchRow[];
  const version = String(row?.['version']);
  const [major = 0, minor = 0] = version.split('.').map(Number);
  if (/MariaDB/i.test(version)) return major * 100 + minor >= 1005 ? 'mariadb' : 'old';
  return major >= 8 ? 'mysql' : 'old';
}
