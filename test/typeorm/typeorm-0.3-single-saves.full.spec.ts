import { describeWithTypeOrm03 } from './typeorm-0.3.js';

jest.mock('typeorm', () => jest.requireActual<object>('typeorm-0.3'));

describeWithTypeOrm03(
  '../guarantees/guarded-writes/single-saves.both',
  '../guarantees/guarded-writes/single-saves-changed-arguments.both',
  '../guarantees/differential/second-writer.both',
);
