import { adapterContract } from './contract.js';
import { driver } from './libraries.js';
import { staleCommits } from './stale-commits.js';
import { endedSessions, innerCalls } from './transaction-rules.js';

adapterContract('the driver', driver, ['postgres', 'mariadb'], [innerCalls, endedSessions, staleCommits]);
