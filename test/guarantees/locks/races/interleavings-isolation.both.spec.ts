import { describeInterleavings } from './interleavings-isolation.js';

describeInterleavings('basic', ['sqlite', 'postgres', 'mariadb']);
