// The tables of the stale-commit programs: a fenced invoice with fenced lines, and unfenced payments and receipts.
import {
  Column,
  DeleteDateColumn,
  Entity,
  ManyToOne,
  OneToMany,
  PrimaryColumn,
  PrimaryGeneratedColumn,
  type Relation,
} from 'typeorm';

import { FencedBy, LockTokenColumn } from 'nestjs-distributed-lock/typeorm';

/** A foreign key would lock the invoice, and so keep the successor waiting in cases that the guard must handle. */
const NO_FOREIGN_KEY = { createForeignKeyConstraints: false };

@Entity()
@FencedBy('invoice:<id>')
export class Invoice {
  @PrimaryColumn('int') id!: number;
  @Column('varchar') status!: string;
  @DeleteDateColumn() deletedAt!: Date | null;
  @LockTokenColumn() lockToken!: number;

  @OneToMany(() => Payment, (payment) => payment.invoice, { cascade: ['insert'] })
  payments!: Relation<Payment>[];

  @OneToMany(() => Item, (item) => item.invoice, { cascade: ['update'] })
  items!: Relation<Item>[];
}

/** Its lock key is in a plain column. */
@Entity()
@FencedBy('invoice:<invoiceId>')
export class Line {
  @PrimaryColumn('int') id!: number;
  @Column('int') invoiceId!: number;
  @Column('varchar') status!: string;
  @LockTokenColumn() lockToken!: number;
}

/** Its lock key is in a relation, which TypeORM does not load by default. */
@Entity()
@FencedBy('invoice:<invoice.id>')
export class Item {
  @PrimaryColumn('int') id!: number;
  @Column('varchar') status!: string;
  @LockTokenColumn() lockToken!: number;

  @ManyToOne(() => Invoice, (invoice) => invoice.items, NO_FOREIGN_KEY)
  invoice!: Relation<Invoice>;
}

@Entity()
export class Payment {
  @PrimaryGeneratedColumn() id!: number;
  /** The id of the invoice, also if the relation is not set. */
  @Column('int') reference!: number;
  @Column('varchar') payer!: string;

  @ManyToOne(() => Invoice, (invoice) => invoice.payments, {
    cascade: ['update'],
    orphanedRowAction: 'disable',
    ...NO_FOREIGN_KEY,
  })
  invoice!: Relation<Invoice>;
}

@Entity()
export class Receipt {
  @PrimaryGeneratedColumn() id!: number;

  @ManyToOne(() => Payment, { cascade: ['insert'], ...NO_FOREIGN_KEY })
  payment!: Relation<Payment>;
}

export const ENTITIES = [Invoice, Line, Item, Payment, Receipt];
