import { Column, Entity, PrimaryColumn } from 'typeorm';

import { FencedBy, LockTokenColumn } from 'nestjs-distributed-lock/typeorm';

@Entity()
@FencedBy('account:<id>')
export class Account {
  @PrimaryColumn({ type: 'int' })
  id!: number;

  @Column({ type: 'int' })
  balance!: number;

  @LockTokenColumn()
  lockToken!: number;
}
