// The markers of `attempt.transaction()`: rows of the idempotency table in the application's database, wherever the
// records are. The TypeORM guard and `FencedDatabase` each create one `SqlMarkers`.

import { type Lease, runOutside } from '../../../core/index.js';
import type { MarkerDatabase, RecordTransactions } from '../../../idempotency/index.js';
import type { DatabaseFence } from '../../../sql/fence/index.js';
import { isMissingOrDenied, requireUsableTable, resetTable, tableIn } from '../../../sql/index.js';
import { type RecordStatements, rowsOf } from './records.js';
import { DEFAULT_IDEMPOTENCY_TABLE, recordStatements } from './sql-idempotency-store.js';

const TIMEOUT_MS = 5_000;
/** Nobody waits for a deletion, so those of this time share a statement. */
const DELETE_AFTER_MS = 100;
const MAX_IDS_PER_STATEMENT = 500;
/** Sorts after every character of base64url. */
const AFTER_ALL_IDS = '~';

interface SqlMarkersOptions {
  readonly fence: Pick<DatabaseFence, 'concerns' | 'database' | 'own'>;
  readonly tenant: string | undefined;
  readonly is: (given: object) => boolean;
  readonly transactions: (statements: RecordStatements) => RecordTransactions;
}

export class SqlMarkers implements MarkerDatabase {
  readonly tenant: string | undefined;
  readonly is: (given: object) => boolean;
  #transactions: Promise<RecordTransactions> | undefined;
  #deletion: { readonly ids: string[]; readonly done: Promise<void> } | undefined;

  constructor(private readonly options: SqlMarkersOptions) {
    this.tenant = options.tenant;
    this.is = options.is;
  }

  isProtectedBy(lease: Lease): boolean {
    return this.options.fence.concerns(lease);
  }

  readonly claimWithin: RecordTransactions['claimWithin'] = async (...claim) =>
    (await this.check()).claimWithin(...claim);

  check(): Promise<RecordTransactions> {
    return (this.#transactions ??= runOutside(() => this.#open()).catch((error: unknown) => {
      this.#transactions = undefined;
      throw error;
    }));
  }

  resetForTest(): Promise<void> {
    const { database, own } = this.options.fence;
    return resetTable(
      own,
      `DELETE FROM ${this.#table}`,
      recordStatements(database, DEFAULT_IDEMPOTENCY_TABLE).create,
    );
  }

  async find(prefix: string): Promise<readonly string[]> {
    const sql = `SELECT id FROM ${this.#table} WHERE id > ${this.#placeholder(0)} AND id < ${this.#placeholder(1)}`;
    const rows = await this.#query<{ readonly id: string | Buffer }>(sql, [
      prefix,
      prefix + AFTER_ALL_IDS,
    ]).catch((error: Error) => (isMissingOrDenied(error) ? [] : Promise.reject(error)));
    return rows.map(({ id }) => String(id));
  }

  remove(given: readonly string[]): Promise<void> {
    if (!this.#deletion) {
      const ids: string[] = [];
      const done = runOutside(async () => {
        await new Promise((resolve) => setTimeout(resolve, DELETE_AFTER_MS));
        this.#deletion = undefined;
        while (ids.length > 0) await this.#delete(ids.splice(0, MAX_IDS_PER_STATEMENT));
      });
      this.#deletion = { ids, done };
    }
    this.#deletion.ids.push(...given);
    return this.#deletion.done;
  }

  async #open(): Promise<RecordTransactions> {
    const { database, own } = this.options.fence;
    const statements = recordStatements(database, DEFAULT_IDEMPOTENCY_TABLE);
    await requireUsableTable(
      database,
      {
        name: DEFAULT_IDEMPOTENCY_TABLE,
        keeps: 'idempotency',
        create: statements.create,
        creator: 'await createLockTables(runner)',
      },
      (timeoutMs) => own.run(timeoutMs, (session) => statements.check(session)),
    );
    return this.options.transactions(statements);
  }

  #delete(ids: readonly string[]): Promise<unknown> {
    const list = ids.map((_, index) => this.#placeholder(index)).join(', ');
    return this.#query(`DELETE FROM ${this.#table} WHERE id IN (${list})`, ids);
  }

  #query<Row>(sql: string, ids: readonly string[]): Promise<readonly Row[]> {
    const { database, own } = this.options.fence;
    const parameters = ids.map((id) => (database.dialect === 'mysql' ? Buffer.from(id) : id));
    return own.run(TIMEOUT_MS, (session) => rowsOf<Row>(session, sql, parameters));
  }

  #placeholder(index: number): string {
    return this.options.fence.database.dialect === 'postgres' ? `$${index + 1}` : '?';
  }

  get #table(): string {
    return tableIn(this.options.fence.database, DEFAULT_IDEMPOTENCY_TABLE);
  }
}
