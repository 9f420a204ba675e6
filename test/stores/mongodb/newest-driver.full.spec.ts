import { describeWithVersions } from './other-versions.js';

// For `*`, npm takes the newest stable release that supports this version of Node.
describeWithVersions({ mongodb: '*', mongoose: '*' });
