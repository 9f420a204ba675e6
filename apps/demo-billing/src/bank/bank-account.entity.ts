import { FencedBy, LockTokenColumn } from 'nestjs-distributed-lock/typeorm';
import { Column, Entity, PrimaryColumn, VersionColumn } from 'typeorm';

/** An account of the company itself. A transfer changes two of them, and needs the locks of both. */
@Entity('demo_billing_account')
@FencedBy('account:<id>')
export class BankAccount {
  @PrimaryColumn()
  id!: string;

  /** Whole cents. */
  @Column('int')
  cents!: number;

  /** TypeORM counts here how often the row was written. */
  @VersionColumn()
  version!: number;

  @LockTokenColumn()
  lockToken?: number;
}
