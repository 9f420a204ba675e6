import type { MetricObject } from 'prom-client';

import type { Fault } from '../faults/fault-plan.js';

/** One delivery of a message "settle this invoice". The same message may be delivered again, to another worker. */
export interface Delivery {
  readonly deliveryId: number;
  readonly invoiceId: string;
  /** Present when the plan has a fault for this worker while it settles this invoice. */
  readonly fault?: Fault;
}

export type ToWorker =
  | { readonly kind: 'settle'; readonly delivery: Delivery }
  | { readonly kind: 'report-metrics' }
  | { readonly kind: 'stop' };

/** The check that rejected a former owner. */
export type Rejecter = 'lease-check' | 'database-guard' | 'gateway-token';

/** Why a delivery was not settled. */
export interface Failure {
  readonly code: string;
  readonly message: string;
  /** Delivering the message again can change nothing. */
  readonly permanent: boolean;
}

/**
 * A worker's result for a delivery. `token` is that of the lock under which it found or made the invoice settled; null when
 * it only got the replayed result of another worker.
 */
export type DeliveryResult =
  | { readonly kind: 'settled'; readonly delivery: Delivery; readonly token: number | null }
  | { readonly kind: 'failed'; readonly delivery: Delivery; readonly failure: Failure };

export type FromWorker =
  | DeliveryResult
  | { readonly kind: 'ready' }
  | { readonly kind: 'not-started'; readonly reason: string }
  | { readonly kind: 'acquired'; readonly invoiceId: string; readonly token: number }
  /** A former owner was stopped from writing or calling the gateway. */
  | { readonly kind: 'rejected'; readonly by: Rejecter; readonly isTransfer?: true }
  /** The invoice had been settled before: the result came from the record. */
  | { readonly kind: 'replayed' }
  /** The step of the charge has begun, the receipt was mailed, or a recovery has finished the payment. */
  | { readonly kind: 'charging' | 'mailed' | 'recovered'; readonly invoiceId: string }
  /** It has begun an attempt at the invoice: 1 for the first one. */
  | { readonly kind: 'attempted'; readonly invoiceId: string; readonly attempt: number }
  /** Its planned fault is to strike now. */
  | { readonly kind: 'struck'; readonly fault: Fault }
  /** What its registry of prom-client holds. */
  | { readonly kind: 'metrics'; readonly metrics: readonly MetricObject[] }
  | { readonly kind: 'unhandled'; readonly message: string };
