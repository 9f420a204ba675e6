import { describeWritePaths } from './suite.js';

describeWritePaths(['sqlite', 'postgres', 'mariadb']);
