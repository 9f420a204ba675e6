import { describeOnEachSharedStore } from '../../support/stores.js';
import { parallelRequestsGetOneResponse } from './parallel-requests.js';

describeOnEachSharedStore(
  'two applications, 50 parallel requests with one key',
  parallelRequestsGetOneResponse,
);
