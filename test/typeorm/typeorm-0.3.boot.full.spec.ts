// The first application of a file becomes the logger of all its warnings. So this spec cannot share a file with those
// that expect process warnings.
import { describeWithTypeOrm03 } from './typeorm-0.3.js';

jest.mock('typeorm', () => jest.requireActual<object>('typeorm-0.3'));

describeWithTypeOrm03('../guarantees/idempotency/transactional-setup.matrix');
