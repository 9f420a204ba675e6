// Compares the provider's transfers with the database and with what the clients were told. Of the library, it sees only
// the list of unfinished calls.
import { keyOf, kindOf, type Order, PRICE, type Told } from './orders.js';
import type { Transfer } from './provider-server.js';

export const RULES = {
  chargedTwice: 'nothing is charged or refunded twice',
  bookedTwice: 'each booking has its own transfer',
  lockedOut: 'no good card is locked out, except while its call is listed',
  forgotten: 'every transfer is booked and has a receipt, or is listed',
  listedInVain: 'a call stays listed only if the provider cannot tell',
  misled: 'nobody was told "not started" or "declined" for a request that charged',
} as const;

/** One client, and the responses to its requests, which it sends one after the other. */
export interface Client extends Order {
  /** `transfers` counts those that the provider had made by then. */
  readonly responses: (Told & { readonly transfers: number })[];
}

/** Taken when no fault strikes any more, the recoveries have ended, and a good card was tried for each unpaid invoice. */
export interface Evidence {
  readonly transfers: readonly Transfer[];
  readonly receipts: readonly Order[];
  readonly stored500s: ReadonlySet<string>;
  readonly invoices: readonly { readonly id: string; readonly booked: number; readonly fromWallet: number }[];
  readonly clients: readonly Client[];
  readonly listed: readonly { readonly key: string; readonly stepKey: string | undefined }[];
}

export function violationsIn({ transfers, receipts, stored500s, invoices, clients, listed }: Evidence) {
  const violations: { rule: string; invoice: string; amount: number }[] = [];
  const purposes = new Map(clients.map((client) => [`${client.invoice}:${client.amount}`, client]));
  for (const { invoice, amount } of purposes.values()) {
    const isOwn = (order: Order) => order.invoice === invoice && order.amount === amount;
    const check = (holds: boolean, rule: string) => holds || violations.push({ rule, invoice, amount });
    const moved = transfers.filter(isOwn).length;
    const row = invoices.find(({ id }) => id === invoice)!;
    const booked = Math.floor(row.booked / amount) % 10;
    const paid = moved + (amount === PRICE ? row.fromWallet : 0);
    const call = listed.find(({ key }) => clients.some((client) => isOwn(client) && keyOf(client) === key));

    check(paid <= 1, RULES.chargedTwice);
    check(booked <= moved, RULES.bookedTwice);
    check(paid > 0 || call !== undefined, RULES.lockedOut);
    check(moved === 0 || call !== undefined || (booked > 0 && receipts.some(isOwn)), RULES.forgotten);
    check(!call || kindOf(invoice) === 'neither' || stored500s.has(call.stepKey!), RULES.listedInVain);
    for (const client of clients.filter(isOwn)) {
      const position = transfers.findIndex((one) => isOwn(one) && one.card === client.card);
      check(position < 0 || !wasMisled(client, position), RULES.misled);
    }
  }
  return violations;
}

/** "Declined" is about the client's earlier requests too, and "not started" only about this one. */
function wasMisled({ responses }: Client, position: number) {
  let isDenied = true;
  for (const { outcome, transfers } of responses) {
    isDenied = outcome === 'declined' || (outcome === 'not-started' && isDenied);
    if (isDenied && position < transfers) return true;
  }
  return isDenied;
}
