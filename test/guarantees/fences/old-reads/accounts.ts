// The entities of the specs of old reads.
import { FencedBy, LockTokenColumn } from 'nestjs-distributed-lock/typeorm';
import {
  Column,
  DeleteDateColumn,
  Entity,
  JoinTable,
  ManyToMany,
  ManyToOne,
  OneToMany,
  PrimaryColumn,
  type Relation,
} from 'typeorm';

/** Not fenced. */
@Entity()
export class Receipt {
  @PrimaryColumn('varchar', { length: 40 }) id!: string;
}

@Entity()
@FencedBy('account:<id>')
export class Account {
  @PrimaryColumn('varchar', { length: 40 }) id!: string;
  @Column('int', { default: 0 }) paid!: number;
  @Column('varchar', { length: 40, default: '' }) note!: string;
  @DeleteDateColumn() closedAt!: Date | null;
  @OneToMany(() => Line, (line) => line.account, { cascade: true }) lines!: Line[];
  @ManyToMany(() => Receipt) @JoinTable() receipts!: Receipt[];
  @LockTokenColumn() lockToken!: number;
}

@Entity()
@FencedBy('account:<accountId>')
export class Line {
  @PrimaryColumn('varchar', { length: 40 }) id!: string;
  @Column('int', { default: 0 }) paid!: number;
  @Column('varchar', { length: 40 }) accountId!: string;
  @ManyToOne(() => Account, (account) => account.lines, { createForeignKeyConstraints: false })
  account!: Relation<Account>;
  @LockTokenColumn() lockToken!: number;
}

export const ENTITIES = [Account, Line, Receipt];
