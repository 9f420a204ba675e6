import { AsyncLocalStorage } from 'node:async_hooks';

import { Injectable } from '@nestjs/common';
import { InjectRepository } from '@nestjs/typeorm';
import {
  CurrentLease,
  Idempotent,
  IdempotencyKey,
  keepContext,
  Lease,
  Locked,
} from 'nestjs-distributed-lock';
import { Repository } from 'typeorm';

import { describeWithServers } from '../../../support/servers/index.js';
import { Invoice } from '../../../support/invoices.js';
import { newInvoices, paid, startApplication, type Application } from './application.js';
import { starters, type Limited } from './starters.js';

/**
 * A mock payment provider. As with real ones, a repeated idempotency key returns the charge that was first made under
 * it.
 */
class Gateway {
  readonly charges = new Map<string, string>();

  async charge(payout: string, { idempotencyKey }: { idempotencyKey?: string }): Promise<string> {
    const key = String(idempotencyKey);
    const known = this.charges.get(key);
    if (known === undefined) this.charges.set(key, `charge of ${payout}`);
    return known ?? `charge of ${payout}`;
  }
}

@Injectable()
class Payouts {
  gateway = new Gateway();
  limited: Limited = (job) => job();

  constructor(@InjectRepository(Invoice) private readonly invoices: Repository<Invoice>) {}

  /** The documented pattern: `lease.run()` restores the lock's async context inside the limiter's task. */
  @Idempotent('payout:<id>', { sharedKey: true, onCrash: 'rerun' })
  @Locked('invoice:<id>')
  async pay(id: string, @IdempotencyKey() key?: string, @CurrentLease() lease?: Lease): Promise<string> {
    return this.limited(() => lease!.run(() => this.#chargeAndSave(id, key)));
  }

  /**
   * Runs the limiter's task without `lease.run()`. That is correct only if the limiter keeps the async context of its
   * callers.
   */
  @Idempotent('payout:<id>', { sharedKey: true, onCrash: 'rerun' })
  @Locked('invoice:<id>')
  async payWithoutLease(id: string, @IdempotencyKey() key?: string): Promise<string> {
    return this.limited(() => this.#chargeAndSave(id, key));
  }

  async #chargeAndSave(id: string, idempotencyKey?: string): Promise<string> {
    const charge = await this.gateway.charge(id, { idempotencyKey });
    const invoice = await this.invoices.findOneByOrFail({ id });
    invoice.paid += 100;
    await this.invoices.save(invoice);
    return charge;
  }
}

describeWithServers(['redis', 'postgres'], '12 payouts in parallel, behind one limiter', () => {
  let application: Application;
  let payouts: Payouts;
  let ids: string[];

  beforeAll(async () => {
    application = await startApplication({ providers: [Payouts] });
    payouts = application.get(Payouts);
  });
  beforeEach(async () => {
    ids = await newInvoices(application, 12);
    payouts.gateway = new Gateway();
  });
  afterAll(() => application.stop());

  /** Asserts that each payout was charged once, under its own idempotency key, and was saved once. */
  async function expectAllPaid(): Promise<void> {
    expect([...payouts.gateway.charges].sort()).toEqual(
      ids.map((id) => [expect.stringMatching(new RegExp(`\\bpayout:${id}\\b`)), `charge of ${id}`]).sort(),
    );
    expect(await paid(application, ids)).toEqual(ids.map(() => 100));
  }

  it.each(starters)('$name, with lease.run(): all are charged and booked', async ({ open }) => {
    payouts.limited = open();

    expect(await Promise.all(ids.map((id) => payouts.pay(id)))).toEqual(ids.map((id) => `charge of ${id}`));
    await expectAllPaid();
  });

  it.each(starters.filter(({ takesData }) => !takesData))(
    '$name, with keepContext(): all are charged and booked',
    async ({ open }) => {
      payouts.limited = open(keepContext);

      const charges = await Promise.all(ids.map((id) => payouts.payWithoutLease(id)));
      expect(charges).toEqual(ids.map((id) => `charge of ${id}`));
      await expectAllPaid();
    },
  );

  it.each(starters)(
    '$name, with neither: what fails says keepContext, and is booked without a second charge once the code is right',
    async ({ open }) => {
      payouts.limited = open();
      const results = await Promise.allSettled(ids.map((id) => payouts.payWithoutLease(id)));
      const errors = results.flatMap((result) => (result.status === 'rejected' ? [result.reason] : []));
      const rejection = { code: 'UNFENCED_WRITE', message: expect.stringContaining('keepContext(queue)') };

      expect(errors.length).toBeGreaterThan(0);
      expect(errors).toEqual(errors.map(() => expect.objectContaining(rejection)));
      expect(await paid(application, ids)).toEqual(
        results.map(({ status }) => (status === 'fulfilled' ? 100 : 0)),
      );
      expect(await Promise.all(ids.map((id) => payouts.pay(id)))).toEqual(ids.map((id) => `charge of ${id}`));
      await expectAllPaid();
    },
  );

  it.each(starters)(
    'the control, keys by context, $name: payouts get the charge of another',
    async ({ open }) => {
      const key = new AsyncLocalStorage<string>();
      const limited = open();
      const charge = (id: string): Promise<string> =>
        key.run(id, () => limited(() => payouts.gateway.charge(id, { idempotencyKey: key.getStore() })));

      expect(await Promise.all(ids.map(charge))).not.toEqual(ids.map((id) => `charge of ${id}`));
    },
  );
});
