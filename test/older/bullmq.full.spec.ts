import { describeWithVersions, include } from '../support/other-versions.js';

describeWithVersions(['bullmq-5'], () =>
  include(
    'nest/queue-hooks.matrix',
    'guarantees/deploys/overlong-jobs.matrix',
    'guarantees/messages/bullmq-processor.matrix',
    'guarantees/messages/lost-jobs.matrix',
  ),
);
