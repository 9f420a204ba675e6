// Resets and reads the tables of generated programs. Each takes one round trip, on an unguarded connection.
import type { DataSource, DataSourceOptions } from 'typeorm';

import type { TestDatabase } from '../../../support/databases.js';

export class Tables {
  private constructor(
    private readonly source: DataSource,
    private readonly dialect: TestDatabase['dialect'],
  ) {}

  static async of(database: TestDatabase): Promise<Tables> {
    const options = { multipleStatements: true } as Partial<DataSourceOptions>;
    return new Tables(await database.connect(options), database.dialect);
  }

  /** Invoices `a` and `b`, each with a line and a note. */
  async reset(): Promise<void> {
    const sql = this.#quoted(`BEGIN;
      DELETE FROM invoice_labels_label; DELETE FROM invoice_line; DELETE FROM invoice; DELETE FROM label; DELETE FROM note;
      INSERT INTO invoice (id, paid, version) VALUES ('a', 100, 1), ('b', 200, 1);
      INSERT INTO invoice_line ("invoiceId", text) VALUES ('a', 'first'), ('b', 'first');
      INSERT INTO note (id) VALUES ('a'), ('b');
      COMMIT`);
    if (this.dialect !== 'sqlite') return this.source.query(sql);
    (
      this.source.driver as unknown as { databaseConnection: { exec(sql: string): void } }
    ).databaseConnection.exec(sql);
  }

  /** The committed rows, sorted, without tokens, times and generated ids. */
  async rows(): Promise<string[]> {
    const selects = Object.entries({
      invoice: ['id', 'status', 'paid', '"addressCity"', "concat('v', version)", '("deletedAt" IS NULL)'],
      invoice_line: [`coalesce("invoiceId", '')`, 'text'],
      invoice_labels_label: ['"invoiceId"', '"labelName"'],
      label: ['name'],
      note: ['id', 'count'],
    }).map(
      ([table, columns]) => `SELECT concat_ws(' ', '${table}', ${columns.join(', ')}) AS line FROM ${table}`,
    );
    const found = await this.source.query<{ line: string }[]>(this.#quoted(selects.join(' UNION ALL ')));
    return found.map(({ line }) => line).sort();
  }

  close(): Promise<void> {
    return this.source.destroy();
  }

  #quoted(sql: string): string {
    return this.dialect === 'mysql' ? sql.replaceAll('"', '`') : sql;
  }
}
