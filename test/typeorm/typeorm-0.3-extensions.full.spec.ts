import { describeWithTypeOrm03 } from './typeorm-0.3.js';

jest.mock('typeorm', () => jest.requireActual<object>('typeorm-0.3'));

describeWithTypeOrm03(
  '../guarantees/differential/extensions/extension-points',
  '../guarantees/differential/extensions/extensions.both',
);
