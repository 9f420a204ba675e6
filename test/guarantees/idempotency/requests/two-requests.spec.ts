import { AsyncLocalStorage } from 'node:async_hooks';

import { Injectable } from '@nestjs/common';
import { InjectRepository } from '@nestjs/typeorm';
import { Locked, LockService } from 'nestjs-distributed-lock';
import { Repository } from 'typeorm';

import { describeWithServers } from '../../../support/servers/index.js';
import { Invoice } from '../../../support/invoices.js';
import { newInvoices, paid, startApplication, type Application } from './application.js';
import { openCrossing, starters, type Crossing, type Starter } from './starters.js';

type Gateway = () => Promise<void>;

/** Two ways to pay an invoice. Both read it, and save it with what has been paid. */
interface Payments {
  /** Calls the gateway while it holds the invoice. */
  byCard(id: string, gateway: Gateway): Promise<void>;
  inCash(id: string): Promise<void>;
}

const BY_CARD = 1;
const IN_CASH = 10;
/** Short: the job of one request may keep the place in the limiter that the other one needs to go on. */
const WAIT = { waitMs: 100 };

@Injectable()
class Billing implements Payments {
  /** The most bodies that were inside at one time, by invoice. */
  readonly most = new Map<string, number>();
  readonly #inside = new Map<string, number>();

  constructor(@InjectRepository(Invoice) private readonly invoices: Repository<Invoice>) {}

  @Locked('invoice:<id>', WAIT)
  async byCard(id: string, gateway: Gateway): Promise<void> {
    await this.book(id, BY_CARD, gateway);
  }

  @Locked('invoice:<id>', WAIT)
  async inCash(id: string): Promise<void> {
    await this.book(id, IN_CASH);
  }

  async book(id: string, amount: number, gateway?: Gateway): Promise<void> {
    this.#count(id, 1);
    const invoice = await this.invoices.findOneByOrFail({ id });
    await gateway?.();
    invoice.paid += amount;
    await this.invoices.save(invoice);
    this.#count(id, -1);
  }

  #count(id: string, change: number): void {
    const inside = (this.#inside.get(id) ?? 0) + change;
    this.#inside.set(id, inside);
    this.most.set(id, Math.max(inside, this.most.get(id) ?? 0));
  }
}

/** The control. Whoever runs in a call chain that holds the key is let in, and the lock stays until all are done. */
@Injectable()
class JoiningByContext implements Payments {
  readonly #held = new AsyncLocalStorage<{ readonly id: string; readonly joined: Promise<void>[] }>();

  constructor(
    private readonly locks: LockService,
    private readonly billing: Billing,
  ) {}

  byCard(id: string, gateway: Gateway): Promise<void> {
    return this.#withLock(id, () => this.billing.book(id, BY_CARD, gateway));
  }

  inCash(id: string): Promise<void> {
    return this.#withLock(id, () => this.billing.book(id, IN_CASH));
  }

  async #withLock(id: string, work: () => Promise<void>): Promise<void> {
    const around = this.#held.getStore();
    if (around?.id === id) {
      const body = work();
      around.joined.push(body);
      return body;
    }
    const joined: Promise<void>[] = [];
    await this.locks.withLock(`invoice:${id}`, WAIT, async () => {
      await this.#held.run({ id, joined }, work);
      await Promise.all(joined);
    });
  }
}

/** Retries, as a client does after a retryable error. */
async function untilDone(pay: () => Promise<void>): Promise<void> {
  try {
    await pay();
  } catch (error) {
    if ((error as { code?: unknown }).code !== 'LOCK_TIMEOUT') throw error;
    await untilDone(pay);
  }
}

/** The gateway is called twice, so that the second call may have to wait behind the other request. */
async function payTwice(payments: Payments, id: string, { host, guest, limited }: Crossing): Promise<void> {
  const authoriseAndCapture = async (): Promise<void> => {
    await host();
    await limited(async () => {});
  };
  let pay = guest; // the first time; sent again, it is one job of many
  const inCash = (): Promise<void> => {
    const begin = pay;
    pay = limited;
    return begin(() => payments.inCash(id));
  };
  await Promise.all([untilDone(() => payments.byCard(id, authoriseAndCapture)), untilDone(inCash)]);
}

const ROUNDS = 4;
const ROUNDS_OF_CONTROL = 4;

describeWithServers(['redis', 'postgres'], 'Two requests pay one invoice', () => {
  let application: Application;
  let billing: Billing;

  beforeAll(async () => {
    application = await startApplication({ providers: [Billing, JoiningByContext] });
    billing = application.get(Billing);
  });
  afterAll(() => application.stop());

  async function rounds(payments: Payments, starter: Starter, count: number): Promise<string[]> {
    const ids = await newInvoices(application, count);
    await Promise.all(ids.map((id) => payTwice(payments, id, openCrossing(starter))));
    return ids;
  }

  it.each(starters)(
    'one after the other, and both payments are there, when $name begins the second in the call chain of the first',
    async (starter) => {
      const ids = await rounds(billing, starter, ROUNDS);

      expect(ids.map((id) => billing.most.get(id))).toEqual(ids.map(() => 1));
      expect(await paid(application, ids)).toEqual(ids.map(() => BY_CARD + IN_CASH));
    },
  );

  it.each(starters)(
    'the control, a lock that is joined by context: both at once, and payments are lost ($name)',
    async (starter) => {
      const ids = await rounds(application.get(JoiningByContext), starter, ROUNDS_OF_CONTROL);

      expect(ids.map((id) => billing.most.get(id))).toEqual(ids.map(() => 2));
      expect(await paid(application, ids)).not.toEqual(ids.map(() => BY_CARD + IN_CASH));
    },
  );
});
