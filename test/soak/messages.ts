import type { Fault as WorkerFault } from '../../apps/demo-harness/src/faults/fault-plan.js';
import type { StorageSettings } from '../../apps/demo-harness/src/storage/storage-settings.js';
import type { Payment, Receipt } from './account.entity.js';

/** The settings that a worker process receives at startup. */
export interface WorkerOrder {
  readonly storage: StorageSettings;
  /** Of locks and records. */
  readonly leaseMs: number;
  readonly unsafe: boolean;
}

export type ToWorker =
  | { readonly kind: 'pay'; readonly request: number; readonly payment: Payment }
  /** Is to strike the next payment that comes to this step. */
  | { readonly kind: 'strike'; readonly fault: WorkerFault };

export type PayResponse =
  | { readonly kind: 'paid'; readonly receipt: Receipt }
  | {
      readonly kind: 'failed';
      readonly code: string;
      readonly message: string;
      /** By the word of the error: nothing was begun. */
      readonly didNotRun: boolean;
      /** A retry changes nothing: no fault may lead to that. */
      readonly permanent: boolean;
    };

export type FromWorker =
  | { readonly kind: 'ready' }
  | { readonly kind: 'response'; readonly request: number; readonly response: PayResponse }
  /** The database, or a look at the lease before it, rejected what a former owner wrote. */
  | { readonly kind: 'stale-write-rejected' }
  /** An attempt at a payment has begun: 1 for the first one. */
  | { readonly kind: 'begun'; readonly paymentId: string; readonly attempt: number }
  /** A payment has come to the step of its fault. */
  | { readonly kind: 'struck' }
  | { readonly kind: 'broken'; readonly reason: string };
