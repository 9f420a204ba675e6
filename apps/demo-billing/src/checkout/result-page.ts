// The page to which a customer returns from the provider: the result, its reason, and what to do next.
import type { InvoiceStatus } from '../billing/invoice.entity.js';
import { escaped, htmlPage, link } from '../http/html-page.js';
import { formatMoney } from '../money/money.js';
import type { Checkout } from './checkout.entity.js';

const TITLES = {
  PENDING: 'Your payment is pending',
  SUCCEEDED: 'Paid',
  FAILED: 'Not paid',
  NOT_RECEIVED: 'Not paid',
};

const NOT_DUE: Partial<Record<InvoiceStatus, string>> = {
  SETTLED: 'The invoice is already paid by another payment.',
  VOID: 'The invoice is void, so nothing is due.',
  CHARGING: 'A saved card is being charged for the invoice.',
};

export const NOT_FOUND_PAGE = htmlPage(
  'There is no such checkout',
  'Check the link.',
  link('/', 'Back to billing'),
);

export function resultPage(checkout: Checkout, invoiceStatus: InvoiceStatus): string {
  const { id, subjectId, status, detail } = checkout;
  const path = `/checkouts/${id}`;
  const page = (reason: string, ...actions: string[]): string =>
    htmlPage(
      isInReview(checkout) ? 'We are checking your payment' : TITLES[status],
      `Invoice ${subjectId}, ${formatMoney(checkout)}`,
      [escaped(reason), ...actions, link('/', 'Back to billing')]
        .map((html) => `<div>${html}</div>`)
        .join(''),
    );
  const checkAgain = link(path, 'Check again');

  if (isInReview(checkout)) return page('The provider’s report is unclear. Do not pay again.', checkAgain);
  if (status === 'SUCCEEDED') return page('The provider has confirmed your payment.');
  if (status === 'PENDING') {
    return detail === null
      ? page('The provider has not responded yet.', checkAgain)
      : page('The provider has no result yet.', link(detail, 'Continue to pay'), checkAgain);
  }
  const reason =
    status === 'FAILED'
      ? `${detail ?? 'The checkout has ended'}.`
      : 'The provider did not receive the request.';
  if (NOT_DUE[invoiceStatus]) return page(`${reason} ${NOT_DUE[invoiceStatus]}`);
  return page(reason, `<form method="post" action="${path}/retry"><button>Try again</button></form>`);
}

/** True if an operator must check the payment: money may have moved without being booked, or the reverse. */
export function isInReview({ problem }: Checkout): boolean {
  return problem === 'conflict' || problem === 'unknown-status';
}
