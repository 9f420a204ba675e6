import { describeWithNewest, include } from './releases.js';

describeWithNewest(['typeorm', 'mysql2'], () =>
  include('guarantees/fences/fence.both', 'guarantees/guarded-writes/guarded-writes.both'),
);
