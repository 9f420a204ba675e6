import { describeWithTypeOrm03 } from './typeorm-0.3.js';

jest.mock('typeorm', () => jest.requireActual<object>('typeorm-0.3'));

describeWithTypeOrm03(
  '../guarantees/fences/differential/extensions/extension-points',
  '../guarantees/fences/differential/extensions/extensions.both',
);
