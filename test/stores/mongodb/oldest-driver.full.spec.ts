import { describeWithVersions } from './other-versions.js';

describeWithVersions({ mongodb: '6.11.0', mongoose: '8.9.0' });
