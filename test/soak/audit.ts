import type { Account } from './account.entity.js';
import type { Books } from './books.js';
import type { Requested } from './customers.js';
import type { Story } from './story.js';

/**
 * Compares accounts with the responses that their customers received, after all payments have ended.
 *
 * @param moneyOnly leaves out what a lock without a fence gets wrong even when no money is lost
 */
export async function audit(
  requested: readonly Requested[],
  books: Books,
  story: Story,
  moneyOnly: boolean,
): Promise<void> {
  for (const id of new Set(requested.map(({ payment }) => payment.accountId))) {
    const mine = requested.filter(({ payment }) => payment.accountId === id);
    const account = await books.account(id);
    for (const each of mine) {
      const wrong = wrongWith(each, account) ?? (moneyOnly ? undefined : wrongReceipt(each, account));
      if (wrong) story.recordPaymentViolation(each.payment, wrong);
    }
    const balance = sumOf(account, mine);
    if (balance !== account.balance) {
      story.recordViolation(`${id} has ${account.balance}, and its payments come to ${balance}`);
    }
    const stepBack = moneyOnly ? undefined : stepBackIn(await books.tokens(id));
    if (stepBack) story.recordViolation(`${id} was written under token ${stepBack.join(' and then ')}`);
  }
}

function wrongWith({ payment, receipts, givenUp }: Requested, { payments }: Account): string | undefined {
  const times = payments.filter((id) => id === payment.id).length;
  if (times > 1) return `is in the account ${times} times`;
  if (givenUp) return times === 0 ? undefined : 'is in the account, and nothing was done, said the response';
  if (receipts.length === 0) return 'got no response for a minute after the last fault';
  return times === 1 ? undefined : 'was acknowledged, and is not in the account';
}

/** All receipts of a payment must be equal, and must match the account. */
function wrongReceipt({ payment, receipts }: Requested, { payments }: Account): string | undefined {
  const place = payments.indexOf(payment.id) + 1;
  const wrong = receipts.find((receipt) => receipt.place !== place);
  return wrong && `was acknowledged as payment ${wrong.place}, and is payment ${place}`;
}

function sumOf({ payments }: Account, requested: readonly Requested[]): number {
  const amounts = new Map(requested.map(({ payment }) => [payment.id, payment.amount]));
  return payments.reduce((sum, id) => sum + (amounts.get(id) ?? Number.NaN), 0);
}

/** Two writes, one after the other, of which the later one has no higher token. */
function stepBackIn(tokens: readonly number[]): readonly number[] | undefined {
  const later = tokens.findIndex((token, i) => token <= (tokens[i - 1] ?? -1));
  return later === -1 ? undefined : tokens.slice(later - 1, later + 1);
}
