import { describeOnEachStore } from '../../support/stores.js';
import { raceForRecords } from './races.js';

describeOnEachStore('a race for a record', raceForRecords);
