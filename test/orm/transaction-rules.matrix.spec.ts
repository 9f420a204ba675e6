import { adapterContract } from './contract.js';
import { driver } from './libraries.js';
import { endedSessions, innerCalls } from './transaction-rules.js';

adapterContract('the driver', driver, ['postgres', 'mariadb'], [innerCalls, endedSessions]);
