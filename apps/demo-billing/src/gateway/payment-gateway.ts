// The payment gateway as the billing services see it: the requests, the errors, and the class to inject.
import { BadGatewayException, HttpException, HttpStatus, ServiceUnavailableException } from '@nestjs/common';

import type { Money } from '../money/money.js';

/** Moves money for an invoice. */
export interface GatewayRequest extends Money {
  readonly invoiceId: string;
  /** The gateway rejects a token below the highest that it has seen for the invoice. */
  readonly fencingToken?: number | undefined;
  /** The gateway acts once per key. One without idempotency keys only prints it as a reference. */
  readonly idempotencyKey?: string | undefined;
}

export interface ChargeRequest extends GatewayRequest {
  /** The gateway's token for a card, never its number. Default: the customer's card on file. */
  readonly card?: string | undefined;
}

export interface ChargeResult {
  /** Null if the gateway gives its charges no id. */
  readonly chargeId: string | null;
}

/** The gateway did not respond, so the outcome is unknown. */
export class GatewayUnreachableError extends ServiceUnavailableException {
  override readonly name = 'GatewayUnreachableError';
}

/** The gateway has seen a newer owner of the invoice, and did nothing. */
export class StaleTokenError extends ServiceUnavailableException {
  override readonly name = 'StaleTokenError';
}

/** The gateway rejected the request, and did nothing. A retry changes nothing. */
export class RequestRejectedError extends BadGatewayException {
  override readonly name = 'RequestRejectedError';
}

/** The card's bank has declined the charge or the refund. The gateway stores this under the idempotency key. */
export class CardDeclinedError extends HttpException {
  override readonly name = 'CardDeclinedError';

  constructor(message: string) {
    super(message, HttpStatus.PAYMENT_REQUIRED);
  }
}

/** Each method resolves once the money has moved, now or at an earlier call with the same idempotency key. */
export abstract class PaymentGateway {
  /**
   * @throws {CardDeclinedError} nothing was charged under this key
   * @throws {StaleTokenError} the caller's lock has a newer owner
   * @throws {GatewayUnreachableError} the outcome is unknown
   * @throws {RequestRejectedError} the request is invalid
   */
  abstract charge(request: ChargeRequest): Promise<ChargeResult>;

  /** Returns a part of the invoice's charge to its card. It throws as {@link charge} does. */
  abstract refund(request: GatewayRequest): Promise<void>;
}
