import { describeWithNewest, include } from './releases.js';

describeWithNewest(['typeorm', 'mysql2'], () =>
  include('guarantees/fences/fence', 'guarantees/guarded-writes/guarded-writes'),
);
