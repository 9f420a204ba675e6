// Checks what a contender has booked. A lock that lets two callers in loses an update of the loan.

/**
 * Throws unless each loan equals the sum of its instalments, and exactly the confirmed payments have one instalment each.
 * @param {{ id: string, paid: number }[]} loans
 * @param {{ loanId: string, paymentId: string, cents: number }[]} instalments
 * @param {string[]} confirmed the ids of the payments that got 201
 * @returns {void}
 */
export function checkLedger(loans, instalments, confirmed) {
  const unbooked = new Set(confirmed);
  /** @type {Map<string, number>} */
  const sums = new Map();
  for (const { loanId, paymentId, cents } of instalments) {
    if (!unbooked.delete(paymentId))
      throw new Error(`Payment ${paymentId} was booked more often than confirmed.`);
    sums.set(loanId, (sums.get(loanId) ?? 0) + cents);
  }
  if (unbooked.size > 0) throw new Error(`Payment ${[...unbooked][0]} was confirmed, but not booked.`);
  const wrong = loans.find(({ id, paid }) => paid !== (sums.get(id) ?? 0));
  if (wrong) throw new Error(`Loan ${wrong.id} differs from the sum of its instalments.`);
}
