/* contract.full.spec.ts runs the same tests with each library. */
import type { Pool } from 'mysql2/promise';

import { adapterContract } from '../contract.js';
import { driver, type Library } from '../libraries.js';
import { writeTrigger } from './contract.js';

adapterContract('the driver', driver, ['postgres', 'mariadb'], [writeTrigger]);

const resettingDriver: Library = async (...args) => {
  const client = await driver(...args);
  Object.assign((client.main as Pool).pool.config, { resetOnRelease: true });
  return client;
};

adapterContract('resetOnRelease of mysql2', resettingDriver, ['mariadb'], [writeTrigger]);
