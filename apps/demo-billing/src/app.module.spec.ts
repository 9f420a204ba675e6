import { mkdtempSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

import { NestFactory } from '@nestjs/core';

import { removeDatabaseFolder } from '../test/database-folder.js';
import { AppModule } from './app.module.js';
import { locksConfig } from './config/locks.config.js';

describe('AppModule', () => {
  const folder = mkdtempSync(join(tmpdir(), 'billing-'));
  const DATABASE_URL = `sqlite:${join(folder, 'billing.db')}`;

  afterEach(() => jest.restoreAllMocks());
  afterAll(() => removeDatabaseFolder(folder));

  function bootWith(environment: NodeJS.ProcessEnv) {
    jest.replaceProperty(process, 'env', { DATABASE_URL, ...environment });
    return NestFactory.create(AppModule, { logger: false, abortOnError: false });
  }

  it.each([
    [{}, { namespace: 'billing' }],
    [{ LOCK_NAMESPACE: 'billing-staging' }, { namespace: 'billing-staging' }],
    [
      { RECORD_STORE: 'postgres://db.invalid/billing' },
      { idempotency: { store: 'postgres://db.invalid/billing' } },
    ],
  ])('reads the lock options from %j', (environment, options) => {
    jest.replaceProperty(process, 'env', { DATABASE_URL, ...environment });
    expect(locksConfig()).toMatchObject(options);
  });

  it.each([
    [{ PORT: 'http' }, 'PORT is "http". Set it to a whole number, such as 3000.'],
    [{ RUN_JOBS: 'no' }, 'RUN_JOBS is "no". Set it to true or false.'],
    [{ NODE_ENV: 'production', OPERATOR_PASSWORD: 'secret' }, 'GATEWAY_URL is not set'],
    [{ NODE_ENV: 'production', GATEWAY_URL: 'http://gateway.invalid' }, 'OPERATOR_PASSWORD is not set'],
  ])('does not boot with %j', async (environment, message) => {
    await expect(bootWith(environment)).rejects.toThrow(message);
  });
});
