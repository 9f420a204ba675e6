import { describeWithTypeOrm03 } from './typeorm-0.3.js';

jest.mock('typeorm', () => jest.requireActual<object>('typeorm-0.3'));
// @avallone-io/rls extends these two classes.
jest.mock('typeorm/driver/postgres/PostgresDriver', () =>
  jest.requireActual<object>('typeorm-0.3/driver/postgres/PostgresDriver'),
);
jest.mock('typeorm/driver/postgres/PostgresQueryRunner', () =>
  jest.requireActual<object>('typeorm-0.3/driver/postgres/PostgresQueryRunner'),
);

describeWithTypeOrm03(
  '../guarantees/manual/readme/row-level-security.matrix',
  '../guarantees/manual/readme/encrypted-columns.matrix',
);
