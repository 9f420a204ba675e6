import { describeWithTypeOrm03 } from './typeorm-0.3.js';

jest.mock('typeorm', () => jest.requireActual<object>('typeorm-0.3'));

describeWithTypeOrm03(
  '../guarantees/fences/fence.both',
  '../guarantees/fences/guarded-writes/guarded-writes.both',
  '../guarantees/fences/guarded-writes/bulk-writes.both',
  '../guarantees/fences/guarded-writes/inserted-rows.both',
  '../guarantees/idempotency/transactional-beside.both',
  '../guarantees/fences/guarded-writes/ordinary-calls.both',
  '../guarantees/fences/guarded-writes/triggers.both',
  '../guarantees/fences/old-reads/forms.both',
  '../guarantees/fences/old-reads/healthy.both',
  '../guarantees/fences/old-reads/surroundings.both',
  '../guarantees/fences/differential/turns.both',
  '../guarantees/fences/early-reads/joined-reads',
  'wrappers.both',
  'module.both',
);
