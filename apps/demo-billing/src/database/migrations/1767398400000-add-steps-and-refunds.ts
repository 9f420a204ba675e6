// The journal that `attempt.step()` needs, and the invoice's columns for its charge and its refunds.
import { createLockTables, dropLockTables } from 'nestjs-distributed-lock/typeorm';
import { TableColumn, type MigrationInterface, type QueryRunner } from 'typeorm';

const INVOICES = 'demo_billing_invoice';

export class AddStepsAndRefunds1767398400000 implements MigrationInterface {
  async up(runner: QueryRunner): Promise<void> {
    await createLockTables(runner, { only: 'journal' });
    await runner.addColumns(INVOICES, columns(runner));
  }

  async down(runner: QueryRunner): Promise<void> {
    await runner.dropColumns(
      INVOICES,
      columns(runner).map(({ name }) => name),
    );
    await dropLockTables(runner, { only: 'journal' });
  }
}

/** Each has a default, so replicas that do not know it keep working. */
function columns({ dataSource: { driver } }: QueryRunner): TableColumn[] {
  const sum = { type: driver.normalizeType({ type: String }), default: "'0'" };
  return [
    new TableColumn({ name: 'chargeId', type: 'text', isNullable: true }),
    new TableColumn({ name: 'refundedMinor', ...sum }),
    new TableColumn({ name: 'refundPendingMinor', ...sum }),
  ];
}
