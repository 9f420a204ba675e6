// The sum of all accounts at the end of a night, written by `NightlyReport`.
import { FencedBy, LockTokenColumn } from 'nestjs-distributed-lock/typeorm';
import { Column, Entity, PrimaryColumn, VersionColumn } from 'typeorm';

@Entity('demo_billing_report')
@FencedBy('nightly report')
export class Report {
  /** In ISO 8601. */
  @PrimaryColumn()
  night!: string;

  @Column('int')
  cents!: number;

  /** The name of the process. */
  @Column()
  writtenBy!: string;

  /** How often it was written: more than once if a process died before it marked the run as done. */
  @VersionColumn()
  version!: number;

  @LockTokenColumn()
  lockToken?: number;
}
