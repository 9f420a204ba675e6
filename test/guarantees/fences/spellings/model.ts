// A loan and the tables around it, for any type of id.
import { lockKey } from 'nestjs-distributed-lock';
import { FencedBy, LockTokenColumn } from 'nestjs-distributed-lock/typeorm';
import {
  Column,
  type ColumnOptions,
  DeleteDateColumn,
  Entity,
  JoinTable,
  ManyToMany,
  ManyToOne,
  type ObjectLiteral,
  PrimaryColumn,
  PrimaryGeneratedColumn,
} from 'typeorm';

type Row = new () => ObjectLiteral;

export type Model = ReturnType<typeof modelOf>;

export function modelOf(column: ColumnOptions) {
  @Entity()
  class Tag {
    @PrimaryColumn('int') id!: number;
  }

  @Entity()
  @FencedBy('loan:<id>')
  class Loan {
    @Column({ ...column, primary: true }) id!: string;
    @Column('int', { default: 0 }) paid!: number;
    @Column('simple-json', { nullable: true }) terms!: object;
    // TypeORM replaces this word in SQL with the column's name.
    @Column('int', { name: 'wording', default: 0 }) text!: number;
    @DeleteDateColumn() closedAt?: Date;
    @ManyToMany(() => Tag) @JoinTable() tags?: Tag[];
    @LockTokenColumn() lockToken?: number;
  }

  /** A child row with a plain column, and no foreign key. */
  @Entity()
  @FencedBy('loan:<loanId>')
  class Fee {
    @PrimaryGeneratedColumn({ type: 'int' }) id!: number;
    @Column({ ...column }) loanId!: string;
    @Column('int', { default: 0 }) paid!: number;
    @LockTokenColumn() lockToken?: number;
  }

  /** A child row whose key is unknown unless its relation is loaded. */
  @Entity()
  @FencedBy('loan:<loan.id>')
  class Rate {
    @PrimaryGeneratedColumn({ type: 'int' }) id!: number;
    @ManyToOne(() => Loan, { createForeignKeyConstraints: false }) loan?: Loan;
    @Column('int', { default: 0 }) paid!: number;
    @LockTokenColumn() lockToken?: number;
  }

  /** Its key has three parts. */
  @Entity()
  @FencedBy('account:<branch>:<isJoint>:<id>')
  class Account {
    @PrimaryColumn('int') branch!: number;
    @PrimaryColumn() isJoint!: boolean;
    @Column({ ...column, primary: true }) id!: string;
    @Column('int', { default: 0 }) paid!: number;
    @LockTokenColumn() lockToken?: number;
  }

  /** It is not fenced, so it commits unless another row of its transaction is rejected. */
  @Entity()
  class Receipt {
    @PrimaryGeneratedColumn({ type: 'int' }) id!: number;
    @ManyToOne(() => Loan, { cascade: true, createForeignKeyConstraints: false }) loan?: Loan;
  }

  const model = { Tag, Loan, Fee, Rate, Account, Receipt };
  return model as Record<keyof typeof model, Row>;
}

export const loanKey = (id: string | number) => lockKey('loan:<id>')({ id });
export const accountKey = (id: string | number) => lockKey('account:1:true:<id>')({ id });
