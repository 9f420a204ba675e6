import { describeWithDriver } from './other-versions.js';

describeWithDriver('mongoose-8.9');
