// What the replicas, the provider and the checker talk about.

export const LEASE_MS = 1_500;

/** An invoice has one sum, to which each booking adds. Each amount has its own digit there, which counts its bookings. */
export const PRICE = 1_000;
export const REFUNDS = [100, 10, 1];

/** What the provider offers against a repeated request: idempotency keys, a look-up, or neither. */
export const KINDS = ['keys', 'lookup', 'neither'] as const;
export const kindOf = (invoice: string) => invoice.split('.')[0] as (typeof KINDS)[number];

/**
 * A payment or a partial refund. Each client has its own card, and the provider declines those that begin with `bad`.
 * One that begins with `wallet` pays without the provider, through another method.
 */
export interface Order {
  readonly invoice: string;
  readonly amount: number;
  readonly card: string;
}

/** The key of its call. */
export function keyOf({ invoice, amount, card }: Order) {
  if (invoice.includes('.wrong.')) return `wrong-payment:${invoice}`;
  return amount === PRICE ? `payment:${invoice}:${card}` : `refund:${invoice}:${amount}`;
}

export interface Told {
  readonly outcome: 'done' | 'declined' | 'not-started' | 'unknown';
  readonly why: string;
}
