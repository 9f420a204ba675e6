import type { InvoiceLine } from '../invoices/invoice-line.js';

/** An address to open, and lines to try for a shell. */
export function invitation(
  invoice: InvoiceLine,
  page: string,
  replicas: readonly string[],
  gateway: string,
): string {
  const [first, other] = replicas.map((address) => payLine(invoice, address));
  return `Watch workers pay invoices, then pause one of them:
  ${page}

Replicas of the same application take payments, and the gateway keeps the ledger. Ctrl-C ends them all.

Pay an invoice:
  ${first}
Retry at the other replica: the same receipt with "Idempotent-Replayed: true", and no second charge:
  ${other}
What was charged:
  curl ${gateway}/ledger
`;
}

function payLine({ id, tenant }: InvoiceLine, address: string): string {
  const url = `${address}/invoices/${quotable(id)}/pay`;
  return `curl -i -X POST '${url}' -H 'X-Tenant: ${quotable(tenant)}' -H 'Idempotency-Key: first-try'`;
}

/** Without spaces and quotes, for a URL, a header and a shell alike. */
function quotable(text: string): string {
  return encodeURIComponent(text).replaceAll("'", '%27');
}
