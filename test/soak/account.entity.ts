import { FencedBy, LockTokenColumn } from 'nestjs-distributed-lock/typeorm';
import { Column, Entity, PrimaryColumn } from 'typeorm';

/** A payment that a customer requests. It is retried with the same id until it gets a response. */
export interface Payment {
  readonly id: string;
  readonly accountId: string;
  readonly amount: number;
  readonly way: PaymentWay;
}

/** How a payment gets into the account; see `cashiers.ts`. */
export type PaymentWay = 'saved' | 'fenced' | 'transactional';

/** `place`: this was the n-th payment into the account. It is the same whichever worker responds, and however often. */
export interface Receipt {
  readonly place: number;
}

/** Balance and statement stand in one row, which is read, changed and written back: a late write loses payments of others. */
@Entity('soak_account')
@FencedBy('account:<id>')
export class Account {
  @PrimaryColumn('varchar', { length: 40 })
  id!: string;

  @Column('int')
  balance!: number;

  /** The ids of all payments, in their order. */
  @Column('simple-array')
  payments!: string[];

  @LockTokenColumn()
  lockToken!: number;
}

export function receiptFor(account: Account, payment: Payment): Receipt | undefined {
  const index = account.payments.indexOf(payment.id);
  return index === -1 ? undefined : { place: index + 1 };
}

export function addTo(account: Account, payment: Payment): Receipt {
  account.balance += payment.amount;
  account.payments.push(payment.id);
  return { place: account.payments.length };
}
