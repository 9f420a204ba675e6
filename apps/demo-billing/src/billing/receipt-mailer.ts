// Mails the receipt of a payment, for `BillingService`. It stands for a mail service, and only writes to the log.
import { Injectable, Logger } from '@nestjs/common';

import type { Receipt } from './receipt.js';

@Injectable()
export class ReceiptMailer {
  readonly #logger = new Logger(ReceiptMailer.name);

  send({ invoiceId, amount }: Receipt): Promise<void> {
    this.#logger.log(`Mailed the receipt of ${amount} for ${invoiceId}`);
    return Promise.resolve();
  }
}
