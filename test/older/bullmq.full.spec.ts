import { describeWithVersions, include } from '../support/other-versions.js';

describeWithVersions(['bullmq-5'], () =>
  include(
    'nest/queue-hooks.matrix',
    'guarantees/operations/deploys/overlong-jobs.matrix',
    'guarantees/idempotency/messages/bullmq-processor.matrix',
    'guarantees/idempotency/messages/lost-jobs.matrix',
  ),
);
