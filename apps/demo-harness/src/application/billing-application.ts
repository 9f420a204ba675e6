// Boots the `AppModule` of apps/demo-billing for workers, replicas and the live page. Only its configuration is replaced: a run
// has its own schema, short leases and query timeouts, and counts idempotency events.
import { ConsoleLogger, type ModuleMetadata } from '@nestjs/common';
import { Test, type TestingModuleBuilder } from '@nestjs/testing';
import type { DistributedLockOptions, IdempotencyListener } from 'nestjs-distributed-lock';

import { AppModule } from '../../../demo-billing/src/app.module.js';
import { appConfig, type AppConfig } from '../../../demo-billing/src/config/app.config.js';
import { databaseConfig } from '../../../demo-billing/src/config/database.config.js';
import { locksConfig } from '../../../demo-billing/src/config/locks.config.js';
import { invoiceDatabase } from '../storage/data-source-options.js';
import { lockStore } from '../storage/lock-store.js';
import { recordStore } from '../storage/record-store.js';
import { GATEWAY_TIMEOUT_MS, type AppOptions } from './app-options.js';

/** Retries of the database connection, so that a worker that starts during an outage waits instead of failing. */
const RECONNECT = { retryAttempts: 20, retryDelay: 500 };
/**
 * The `maxAttempts` of idempotent calls. It is high, because the harness uses short leases, which often expire on an
 * overloaded machine, and each expiry uses up an attempt.
 */
const MAX_ATTEMPTS = 100;
const RATE_INTERVAL_MS = 400;

/** The extra controllers, providers and event listener with which the harness boots the billing application. */
export interface Additions extends Pick<ModuleMetadata, 'controllers' | 'providers'> {
  readonly onEvent?: IdempotencyListener;
}

/** Returns the builder of the application's testing module. Call `compile()` on it. */
export function billingApplication(
  options: AppOptions,
  { onEvent, ...more }: Additions = {},
): TestingModuleBuilder {
  return moduleWithoutLogs({ imports: [AppModule], ...more })
    .overrideProvider(appConfig.KEY)
    .useValue(appSettings(options))
    .overrideProvider(databaseConfig.KEY)
    .useValue({ ...invoiceDatabase(options.storage.data), ...RECONNECT })
    .overrideProvider(locksConfig.KEY)
    .useValue(lockSettings(options, onEvent));
}

/** Creates a testing module with logging turned off. The caller must report a failed boot itself. */
export function moduleWithoutLogs(metadata: ModuleMetadata): TestingModuleBuilder {
  return Test.createTestingModule(metadata).setLogger(new ConsoleLogger({ logLevels: [] }));
}

function appSettings({ gatewayAddress, hasJobs = false }: AppOptions): AppConfig {
  return {
    host: '127.0.0.1',
    port: 0,
    gatewayUrl: gatewayAddress,
    gatewayTimeoutMs: GATEWAY_TIMEOUT_MS,
    gatewayHasKeys: true,
    sandboxDelayMs: 0,
    operatorPassword: undefined, // the harness listens on the loopback interface only
    runJobs: hasJobs,
    rateIntervalMs: RATE_INTERVAL_MS,
    sampleInvoices: undefined,
  };
}

function lockSettings(
  { name, storage, leaseMs, waitMs, hasJobs = false }: AppOptions,
  onEvent: IdempotencyListener | undefined,
): DistributedLockOptions {
  return {
    store: () => lockStore(storage.locks),
    defaults: { ttlMs: leaseMs, waitMs },
    idempotency: {
      store: () => recordStore(storage),
      // A duplicate does not wait for a call in progress, because the queue redelivers it or the client retries.
      defaults: { leaseMs, waitMs: 0, maxAttempts: MAX_ATTEMPTS },
      onEvent,
    },
    namespace: storage.namespace,
    name,
    campaign: hasJobs,
  };
}
