// The gateway for development, when GATEWAY_URL is not set. It logs each request and moves no money.
import { setTimeout as sleep } from 'node:timers/promises';

import { Logger } from '@nestjs/common';

import { formatMoney } from '../money/money.js';
import { PayoutGateway, type ChargeRequest } from './payout-gateway.js';

export class SandboxGateway extends PayoutGateway {
  readonly #logger = new Logger(SandboxGateway.name);

  /** @param delayMs leaves time to see the lock on the dashboard, or to send a duplicate */
  constructor(private readonly delayMs: number) {
    super();
  }

  async send(charge: ChargeRequest): Promise<void> {
    await sleep(this.delayMs);
    const { invoiceId, fencingToken } = charge;
    this.#logger.log(`Charged ${formatMoney(charge)} for ${invoiceId}, with fencing token ${fencingToken}`);
  }
}
