// The gateway for development, when GATEWAY_URL is not set. It moves no money: its log stands for the gateway's statement.
import { createHash } from 'node:crypto';
import { setTimeout as sleep } from 'node:timers/promises';

import { Logger } from '@nestjs/common';

import { formatMoney } from '../money/money.js';
import {
  CardDeclinedError,
  PaymentGateway,
  type ChargeRequest,
  type ChargeResult,
  type GatewayRequest,
} from './payment-gateway.js';

export const DECLINED_CARD = 'card_declined';

export class SandboxGateway extends PaymentGateway {
  readonly #logger = new Logger(SandboxGateway.name);

  /** @param delayMs between the effect and the response. It leaves time to send a duplicate, or to kill the process */
  constructor(private readonly delayMs: number) {
    super();
  }

  async charge(request: ChargeRequest): Promise<ChargeResult> {
    const { invoiceId, card, idempotencyKey = '' } = request;
    if (card === DECLINED_CARD) throw new CardDeclinedError(`Invoice ${invoiceId}: the card was declined.`);
    // A repeated key gets the same id, also in another process.
    const chargeId = `ch_${createHash('sha256').update(idempotencyKey).digest('hex').slice(0, 12)}`;
    this.#logger.log(`Charged ${describe(request)}: ${JSON.stringify({ chargeId })}`);
    await sleep(this.delayMs);
    return { chargeId };
  }

  async refund(request: GatewayRequest): Promise<void> {
    this.#logger.log(`Refunded ${describe(request)}`);
    await sleep(this.delayMs);
  }
}

function describe(request: GatewayRequest): string {
  const { invoiceId, fencingToken, idempotencyKey } = request;
  return `${formatMoney(request)} for ${invoiceId}, with fencing token ${fencingToken} and key ${idempotencyKey}`;
}
