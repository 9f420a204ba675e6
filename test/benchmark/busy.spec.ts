import { summarizeHolds } from '../../bench/busy/holds.mjs';
import { checkLedger } from '../../bench/busy/ledger.mjs';

describe('the ledger check of the busy key', () => {
  const check = (paid: number, booked: string[]) => () =>
    checkLedger(
      [
        { id: '1', paid },
        { id: '2', paid: 0 },
      ],
      booked.map((paymentId) => ({ loanId: '1', paymentId, cents: 50 })),
      ['a', 'b'],
    );

  it('accepts one instalment for each confirmed payment', () => {
    expect(check(100, ['b', 'a'])).not.toThrow();
  });

  it.each([
    ['a lost update', 50, ['a', 'b'], 'Loan 1 differs'],
    ['a lost payment', 50, ['a'], 'b was confirmed, but not booked'],
    ['a repeated payment', 150, ['a', 'b', 'b'], 'b was booked more often'],
    ['a booked payment that timed out', 150, ['a', 'b', 'c'], 'c was booked more often'],
  ])('rejects %s', (_fault, paid, booked, message) => {
    expect(check(paid, booked)).toThrow(message);
  });
});

it('computes the rate and the gap across replicas, until the clients stop sending', () => {
  const holds = [0, 20, 8, 500].map((fromMs) => ({ fromMs, untilMs: fromMs + 7 }));
  expect(summarizeHolds(holds, 15)).toEqual({ rate: 100, gapMs: 3 });
});
