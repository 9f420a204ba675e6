import { describeInterleavings } from './interleavings-isolation.js';

describeInterleavings('remaining');
