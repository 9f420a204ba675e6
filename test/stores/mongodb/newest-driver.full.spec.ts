import { describeWithVersions } from './other-versions.js';

// Compare them with `npm view` before a release.
describeWithVersions({ mongodb: '8.0.0', mongoose: '9.14.2' });
