import { describeWithTypeOrm03 } from './typeorm-0.3.js';

jest.mock('typeorm', () => jest.requireActual<object>('typeorm-0.3'));

describeWithTypeOrm03(
  '../guarantees/fences/fence.both',
  '../guarantees/guarded-writes/guarded-writes.both',
  '../guarantees/guarded-writes/bulk-writes.both',
  '../guarantees/guarded-writes/inserted-rows.both',
  '../guarantees/idempotency/transactional-beside.both',
  '../guarantees/guarded-writes/ordinary-calls.both',
  '../guarantees/guarded-writes/triggers.both',
  '../guarantees/old-reads/forms.both',
  '../guarantees/old-reads/healthy.both',
  '../guarantees/old-reads/surroundings.both',
  '../guarantees/differential/turns.both',
  '../guarantees/early-reads/joined-reads',
  'wrappers.both',
  'module.both',
);
