import { FencedBy, LockTokenColumn } from 'nestjs-distributed-lock/typeorm';
import { Column, Entity, PrimaryGeneratedColumn } from 'typeorm';

/** What a leader has written. The database numbers the rows in the order in which it accepted them. */
@Entity()
@FencedBy('leader of <role>')
export class Entry {
  @PrimaryGeneratedColumn()
  id!: number;

  @Column({ type: 'varchar' })
  role!: string;

  @Column({ type: 'bigint' })
  term!: string;

  /** The process that led. */
  @Column({ type: 'int' })
  pid!: number;

  @LockTokenColumn()
  lockToken!: number;
}
