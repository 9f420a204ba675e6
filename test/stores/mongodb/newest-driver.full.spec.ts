import { describeWithDriver } from './other-versions.js';

describeWithDriver('mongodb');
