// An exchange rate, written by `ExchangeRates`. The database rejects the write of a former leader.
import { FencedBy, LockTokenColumn } from 'nestjs-distributed-lock/typeorm';
import { Column, Entity, PrimaryGeneratedColumn } from 'typeorm';

@Entity('demo_billing_rate')
@FencedBy('exchange rates')
export class Rate {
  @PrimaryGeneratedColumn()
  id!: number;

  @Column('float')
  dollarsForOneEuro!: number;

  /** The name of the process. */
  @Column()
  readBy!: string;

  /** The number of the leader's term. */
  @LockTokenColumn()
  lockToken?: number;
}
