// The entities that programs with extensions use beside the invoices, and the rows with which each program starts.
import {
  Column,
  type DataSource,
  DeleteDateColumn,
  Entity,
  ManyToOne,
  PrimaryColumn,
  type Relation,
} from 'typeorm';

import { FencedBy, LockTokenColumn } from 'nestjs-distributed-lock/typeorm';

import { Invoice } from '../../../../support/invoices.js';
import { ENTITIES as INVOICE_ENTITIES } from '../calls.js';

/** So simple that the guard can save it without a transaction. */
@Entity('invoice_payer')
@FencedBy('invoice:<id>')
export class Payer {
  @PrimaryColumn('varchar') id!: string;
  @Column('varchar') text!: string;
  @LockTokenColumn() lockToken!: number;
}

/** A second transformation gives another value, so it shows. */
const prefixed = {
  to: (value?: string) => value && `r-${value}`,
  from: (stored?: string) => stored?.slice(2),
};

@Entity('invoice_receipt')
@FencedBy('invoice:<invoice>')
export class Receipt {
  @PrimaryColumn('varchar', { transformer: prefixed }) id!: string;
  @Column('varchar') invoice!: string;
  @Column('varchar', { transformer: prefixed }) text!: string;
  @DeleteDateColumn({ name: 'deleted' }) deletedAt!: Date | null;
  @LockTokenColumn() lockToken!: number;
}

/** Not fenced, but its relation leads to a fenced row. */
@Entity('invoice_reminder')
export class Reminder {
  @PrimaryColumn('varchar') id!: string;
  @ManyToOne(() => Invoice, { eager: true, createForeignKeyConstraints: false }) invoice!: Relation<Invoice>;
}

export const ENTITIES = [...INVOICE_ENTITIES, Payer, Receipt, Reminder];

/** Call it once, since no program changes a reminder. */
export async function insertReminders({ manager }: DataSource): Promise<void> {
  await manager.insert(
    Reminder,
    ['a', 'b'].map((id) => ({ id, invoice: { id } })),
  );
}

export async function resetRows(plain: DataSource): Promise<void> {
  await plain.query('DELETE FROM invoice_payer');
  await plain.query('DELETE FROM invoice_receipt');
  await plain.query("INSERT INTO invoice_payer (id, text) VALUES ('a', 'first')");
  await plain.query("INSERT INTO invoice_receipt (id, invoice, text) VALUES ('r-a', 'a', 'r-first')");
}

export async function storedRows(plain: DataSource): Promise<string[]> {
  const found = await plain.query<{ line: string }[]>(
    `SELECT concat_ws(' ', 'payer', id, text) AS line FROM invoice_payer
      UNION ALL SELECT concat_ws(' ', 'receipt', id, text, deleted IS NULL) FROM invoice_receipt`,
  );
  return found.map(({ line }) => line).sort();
}
