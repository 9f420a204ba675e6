import type { IdempotencyEvent } from 'nestjs-distributed-lock';

import { describeFailure, rejecterOf } from './failure.js';
import type { FaultPoints } from './fault-points.js';
import type { DeliveryResult, Delivery, FromWorker, Rejecter } from './messages.js';

/** Whoever settles invoices here. */
export interface Biller {
  settle(invoiceId: string): Promise<unknown>;
  /** Moves some of it between two accounts. Never rejects. */
  moveMoney?(): Promise<void>;
}

/** The events of locks and records of this worker. A recovery may cause them for another invoice than the current one. */
export type DeskNews =
  | { readonly type: 'acquired'; readonly key: string; readonly token: number }
  | { readonly type: 'charging' | 'mailed'; readonly invoiceId: string }
  | { readonly type: 'transfer-rejected'; readonly by: Rejecter }
  | IdempotencyEvent;

/** More transfers than that would make the demo slow. */
const DELIVERIES_FOR_A_TRANSFER = 4;

function isFollowedByTransfer({ deliveryId, fault }: Delivery): boolean {
  return deliveryId % DELIVERIES_FOR_A_TRANSFER === 0 || fault?.step === 'in-transfer';
}

/** From the key of its lock or its record. */
function invoiceIdIn({ key }: { readonly key: string }): string {
  return decodeURIComponent(key.slice(key.indexOf(':') + 1));
}

/** Takes one delivery at a time, has it settled, and reports the result. */
export class WorkerDesk {
  #invoiceId = '';
  #token: number | null = null;

  constructor(
    private readonly faults: FaultPoints,
    private readonly send: (message: FromWorker) => Promise<void>,
  ) {}

  /** Passes on what the account is made of. */
  onEvent(news: DeskNews): void {
    switch (news.type) {
      case 'acquired':
        if (invoiceIdIn(news) === this.#invoiceId) this.#token = news.token;
        return void this.send({ kind: 'acquired', invoiceId: invoiceIdIn(news), token: news.token });
      case 'replayed':
        return void this.send({ kind: 'replayed' });
      case 'claimed': {
        // After a timeout in a step, the next attempt takes over under the same number.
        const attempt = news.takenOver ? Math.max(news.attempt, 2) : news.attempt;
        return void this.send({ kind: 'attempted', invoiceId: invoiceIdIn(news), attempt });
      }
      case 'failed':
        return this.#failed(invoiceIdIn(news), news.cause);
      case 'recovered':
        return void this.send({ kind: 'recovered', invoiceId: invoiceIdIn(news) });
      case 'charging':
      case 'mailed':
        return void this.send({ kind: news.type, invoiceId: news.invoiceId });
      case 'transfer-rejected':
        return void this.send({ kind: 'rejected', by: news.by, isTransfer: true });
    }
  }

  async take(delivery: Delivery, biller: Biller): Promise<void> {
    this.#invoiceId = delivery.invoiceId;
    this.#token = null;
    this.faults.expect(delivery.fault);
    await this.send(await this.#resultOf(delivery, biller));
  }

  /** The call may still return a result: that of a successor which has finished in the meantime. */
  #failed(invoiceId: string, cause: unknown): void {
    if (invoiceId === this.#invoiceId) this.#token = null;
    const by = rejecterOf(cause);
    if (by) void this.send({ kind: 'rejected', by });
  }

  async #resultOf(delivery: Delivery, biller: Biller): Promise<DeliveryResult> {
    try {
      await biller.settle(delivery.invoiceId);
      if (isFollowedByTransfer(delivery)) await biller.moveMoney?.();
      return { kind: 'settled', delivery, token: this.#token };
    } catch (error) {
      return { kind: 'failed', delivery, failure: describeFailure(error) };
    }
  }
}
