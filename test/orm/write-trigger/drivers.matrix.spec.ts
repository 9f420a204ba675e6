/* contract.full.spec.ts runs the same tests with each library. */
import { adapterContract } from '../contract.js';
import { driver } from '../libraries.js';
import { writeTrigger } from './contract.js';

adapterContract('the driver', driver, ['postgres', 'mariadb'], [writeTrigger]);
