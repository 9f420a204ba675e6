import { describeWithTypeOrm03 } from './typeorm-0.3.js';

jest.mock('typeorm', () => jest.requireActual<object>('typeorm-0.3'));

describeWithTypeOrm03(
  '../guarantees/transactions/transactions.both',
  '../guarantees/transactions/transactions-fenced.both',
  '../guarantees/transactions/transactions-isolation',
  '../guarantees/transactions/transaction-libraries.matrix',
  '../guarantees/transactions/untracked/untracked',
  '../guarantees/stale-commits/generated.both',
  '../guarantees/stale-commits/rule.both',
);
