import { FencedBy, LockTokenColumn } from 'nestjs-distributed-lock/typeorm';
import { Column, Entity, PrimaryColumn } from 'typeorm';

/**
 * `DECLINED`: the latest card was declined, and the invoice is still due.
 * `CHARGING` and `IN_CHECKOUT`: it is reserved for a saved card, or for a checkout.
 */
export const INVOICE_STATUSES = ['READY', 'DECLINED', 'CHARGING', 'IN_CHECKOUT', 'SETTLED', 'VOID'] as const;
export type InvoiceStatus = (typeof INVOICE_STATUSES)[number];

/** Whole minor units are stored as text, since a driver may hand out a large number as a float. */
export const MINOR_UNITS = {
  to: (minor?: bigint) => minor?.toString(),
  from: (text: string) => BigInt(text),
};

/** Its rows are protected by the lock `invoice:<id>`: the database rejects a stale write. */
@Entity('demo_billing_invoice')
@FencedBy('invoice:<id>')
export class Invoice {
  @PrimaryColumn()
  id!: string;

  @Column('text')
  tenant!: string;

  @Column('text')
  customer!: string;

  @Column('text', { transformer: MINOR_UNITS })
  amountMinor!: bigint;

  @Column('text')
  currency!: string;

  @Column('text')
  dueDate!: string;

  @Column('text')
  status!: InvoiceStatus;

  /** When it was noted as settled, in ISO 8601. */
  @Column('text', { nullable: true })
  settledAt!: string | null;

  /** The gateway's id of the charge that paid it. */
  @Column('text', { nullable: true })
  chargeId!: string | null;

  @Column({ type: String, default: '0', transformer: MINOR_UNITS })
  refundedMinor!: bigint;

  /** The sum of the refunds that have begun, and that the gateway has not confirmed yet. */
  @Column({ type: String, default: '0', transformer: MINOR_UNITS })
  refundPendingMinor!: bigint;

  /** False until a card payment reserves it. Only `LegacyReservations` needs it. */
  @Column({ type: Boolean, default: false })
  wasReserved!: boolean;

  /** The statement that was issued last. */
  @Column('text', { nullable: true })
  statement!: string | null;

  @LockTokenColumn()
  lockToken?: number;
}
