// What the library adds to a schema: its own tables, and a token column for each entity with @FencedBy.
import {
  addLockTokenColumn,
  createLockTables,
  dropLockTables,
  dropLockTokenColumn,
} from 'nestjs-distributed-lock/typeorm';
import type { MigrationInterface, QueryRunner } from 'typeorm';

const FENCED_TABLES = [
  'demo_billing_invoice',
  'demo_billing_account',
  'demo_billing_report',
  'demo_billing_rate',
];

export class AddLocks1767312000000 implements MigrationInterface {
  async up(runner: QueryRunner): Promise<void> {
    await createLockTables(runner);
    for (const table of FENCED_TABLES) await addLockTokenColumn(runner, table);
  }

  async down(runner: QueryRunner): Promise<void> {
    for (const table of FENCED_TABLES) await dropLockTokenColumn(runner, table);
    await dropLockTables(runner);
  }
}
