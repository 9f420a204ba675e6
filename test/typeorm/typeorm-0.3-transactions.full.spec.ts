import { describeWithTypeOrm03 } from './typeorm-0.3.js';

jest.mock('typeorm', () => jest.requireActual<object>('typeorm-0.3'));

describeWithTypeOrm03(
  '../guarantees/transactions/transactions.both',
  '../guarantees/transactions/transactions-fenced.both',
  '../guarantees/transactions/transactions-isolation',
  // Before the first Nest application, whose logger then gets the warnings.
  '../guarantees/transactions/stale-commits/generated.both',
  '../guarantees/transactions/stale-commits/rule.both',
  '../guarantees/transactions/untracked/untracked',
  // After the untracked ones, because typeorm-transactional changes the class Repository for the whole file.
  '../guarantees/transactions/transaction-libraries.matrix',
);
