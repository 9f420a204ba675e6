// How the coordinator configures each process that runs the billing application.
import type { StorageSettings } from '../storage/storage-settings.js';

export interface AppOptions {
  /** Of this process: others read it when they wait for its locks. */
  readonly name?: string;
  readonly storage: StorageSettings;
  readonly gatewayAddress: string;
  /** Of locks and records: how long others wait for a process that has died. The library's defaults are 15 and 30 seconds. */
  readonly leaseMs: number;
  /** For a held lock: long enough for the lease of a dead owner to expire. */
  readonly waitMs: number;
  /** Whether this process takes part in schedules and elections. Those that only serve requests do not. */
  readonly hasJobs?: boolean;
}

export const GATEWAY_TIMEOUT_MS = 5_000;

/** A run cannot wait for midnight, so its nights are short. */
export const NIGHT_SECONDS = 2;

/** `@Cron` reads the schedule when its class is imported, so it travels in the environment. */
export const JOB_ENVIRONMENT = { REPORT_CRON: `*/${NIGHT_SECONDS} * * * * *` };
