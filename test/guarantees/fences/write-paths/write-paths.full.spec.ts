import { describeWritePaths } from './suite.js';

describeWritePaths(['mysql']);
