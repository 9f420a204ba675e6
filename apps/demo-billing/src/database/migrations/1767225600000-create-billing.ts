// The application's own tables, as they would be without locks. Runs on PostgreSQL, MySQL and SQLite.
import { Table, type MigrationInterface, type QueryRunner, type TableColumnOptions } from 'typeorm';

export class CreateBilling1767225600000 implements MigrationInterface {
  async up(runner: QueryRunner): Promise<void> {
    for (const table of tables(runner)) await runner.createTable(table);
  }

  async down(runner: QueryRunner): Promise<void> {
    for (const table of tables(runner)) await runner.dropTable(table);
  }
}

function tables({ dataSource: { driver } }: QueryRunner): Table[] {
  const text = { type: 'text' };
  const varchar = { type: driver.normalizeType({ type: String }) };
  const integer = { type: driver.normalizeType({ type: Number }) };
  const table = (name: string, columns: Record<string, Omit<TableColumnOptions, 'name'>>): Table =>
    new Table({ name, columns: Object.entries(columns).map(([name, column]) => ({ name, ...column })) });
  return [
    table('demo_billing_invoice', {
      id: { ...varchar, isPrimary: true },
      tenant: text,
      customer: text,
      amountMinor: text,
      currency: text,
      dueDate: text,
      status: text,
      settledAt: { ...text, isNullable: true },
      statement: { ...text, isNullable: true },
    }),
    table('demo_billing_account', { id: { ...varchar, isPrimary: true }, cents: integer, version: integer }),
    table('demo_billing_report', {
      night: { ...varchar, isPrimary: true },
      cents: integer,
      writtenBy: varchar,
      version: integer,
    }),
    table('demo_billing_rate', {
      id: { ...integer, isPrimary: true, isGenerated: true, generationStrategy: 'increment' },
      dollarsForOneEuro: { type: driver.normalizeType({ type: 'float' }) },
      readBy: varchar,
    }),
  ];
}
