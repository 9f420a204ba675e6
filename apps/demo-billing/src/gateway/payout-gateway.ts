// The payment gateway as `BillingService` sees it: the request, the errors, and the class to inject.
import { BadGatewayException, ServiceUnavailableException } from '@nestjs/common';

import type { Money } from '../money/money.js';

/** Sends the payout of an invoice to the gateway. */
export interface ChargeRequest extends Money {
  readonly invoiceId: string;
  /** The gateway rejects a token below the highest that it has seen for the invoice. */
  readonly fencingToken?: number | undefined;
  /** The gateway charges once per key. */
  readonly idempotencyKey?: string | undefined;
}

/** The gateway did not respond, so the outcome is unknown. Retry with the same idempotency key. */
export class GatewayUnreachableError extends ServiceUnavailableException {
  override readonly name = 'GatewayUnreachableError';
}

/** The gateway has seen a newer owner of the invoice, and did nothing. */
export class StaleTokenError extends ServiceUnavailableException {
  override readonly name = 'StaleTokenError';
}

/** The gateway rejected the request, and did nothing. A retry changes nothing. */
export class ChargeRejectedError extends BadGatewayException {
  override readonly name = 'ChargeRejectedError';
}

export abstract class PayoutGateway {
  /**
   * Resolves once the money has moved, now or at an earlier call with the same idempotency key.
   *
   * @throws {StaleTokenError} the caller's lock has a newer owner
   * @throws {GatewayUnreachableError} the outcome is unknown
   * @throws {ChargeRejectedError} the request is invalid
   */
  abstract send(charge: ChargeRequest): Promise<void>;
}
