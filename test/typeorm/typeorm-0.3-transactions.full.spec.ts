import { describeWithTypeOrm03 } from './typeorm-0.3.js';

jest.mock('typeorm', () => jest.requireActual<object>('typeorm-0.3'));

describeWithTypeOrm03(
  '../guarantees/transactions/transactions',
  '../guarantees/transactions/transactions-fenced',
  '../guarantees/transactions/transactions-isolation',
  '../guarantees/transactions/transaction-libraries',
);
