import { describeWithTypeOrm03 } from './typeorm-0.3.js';

jest.mock('typeorm', () => jest.requireActual<object>('typeorm-0.3'));

describeWithTypeOrm03(
  '../guarantees/write-paths/write-paths.both',
  '../guarantees/spellings/one-key.both',
  '../guarantees/spellings/programs.both',
  '../guarantees/read-only/replica-reads.both',
);
