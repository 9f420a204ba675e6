import { describeInterleavings } from './interleavings-isolation.js';

describeInterleavings('basic', ['mysql']);
describeInterleavings('remaining', ['sqlite', 'postgres', 'mariadb', 'mysql']);
