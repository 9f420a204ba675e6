import { describeWithTypeOrm03 } from './typeorm-0.3.js';

jest.mock('typeorm', () => jest.requireActual<object>('typeorm-0.3'));

describeWithTypeOrm03(
  '../guarantees/fences/write-paths/write-paths.both',
  '../guarantees/fences/spellings/one-key.both',
  '../guarantees/fences/spellings/programs.both',
  '../guarantees/fences/read-only/replica-reads.both',
);
