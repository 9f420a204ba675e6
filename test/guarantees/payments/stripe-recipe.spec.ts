/* Runs the code of docs/recipes/stripe.md and the official SDK against a local mock. */
import { LockService } from 'nestjs-distributed-lock';
import { LockTesting } from 'nestjs-distributed-lock/testing';
import Stripe from 'stripe';
import request from 'supertest';

import { deferred } from '../../support/deferred.js';
import { exportsOf } from './recipe-files.js';
import { afterTest, boot, recover, told, UNFINISHED } from './shop.js';
import { StripeMock } from './stripe-mock.js';

const SECRET = 'whsec_test';
const PAID = { status: 'PAID', paymentId: 'pi_1' };

let recipe: Awaited<ReturnType<typeof exportsOf>>;
const environment = { ...process.env };
beforeAll(async () => {
  Object.assign(process.env, { LOCK_STORE: 'memory:', STRIPE_WEBHOOK_SECRET: SECRET });
  recipe = await exportsOf('docs/recipes/stripe.md');
});
afterAll(() => void (process.env = environment));

async function start({ sdk = {}, waitMs = 60_000 }: { sdk?: object; waitMs?: number } = {}) {
  const { Invoice, Refund, PaymentsModule, Payments, stripeOptions } = recipe;
  const mock = new StripeMock();
  const stripe = new Stripe('sk_test_mock', { ...stripeOptions, ...sdk, ...(await mock.start()) });
  afterTest(() => mock.stop());
  const { app, db, ...booted } = await boot({
    entities: [Invoice, Refund],
    seed: ({ manager }) => manager.insert(Invoice, { id: '1', customer: 'cus_1', amount: 500 }),
    lockModule: () => PaymentsModule,
    guard: { module: class InTheRecipe {} },
    override: (builder) =>
      builder
        .overrideProvider(Stripe)
        .useValue(stripe)
        .overrideProvider(LockService)
        .useValue(LockTesting.install({ defaults: { waitMs } })),
  });
  afterTest(() => LockTesting.uninstall());
  await app.listen(0, '127.0.0.1');
  const payments = app.get(Payments);
  return {
    ...booted,
    mock,
    stripe,
    pay: (card = 'pm_visa') => told(payments.pay('1', card)),
    refund: (id: string, amount: number) => told(payments.refund(id, '1', amount)),
    invoice: () => db.manager.findOneBy(Invoice, { id: '1' }),
    refunds: () => db.manager.find(Refund),
    /** Delivers the latest event, and returns the status. */
    async deliver(secret = SECRET) {
      const payload = JSON.stringify(mock.events.at(-1));
      const response = await request(app.getHttpServer())
        .post('/webhooks/stripe')
        .type('json')
        .set('Stripe-Signature', stripe.webhooks.generateTestHeaderString({ payload, secret }))
        .send(payload);
      return response.status;
    },
    /** Resolves when a webhook has called the locked method. */
    webhookArrival() {
      const [arrived, charged] = [deferred(), payments.charged.bind(payments)];
      payments.charged = (...args: unknown[]) => {
        arrived.resolve();
        return charged(...args);
      };
      return arrived.promise;
    },
  };
}

describe('a charge', () => {
  it('is made once, and logs nothing', async () => {
    const { mock, pay, invoice, report } = await start();
    expect([await pay(), await pay()]).toEqual(['ok', 'ok']);
    expect(mock.keys).toEqual(['payment:1:charge']);
    expect(await invoice()).toMatchObject(PAID);
    expect(await report()).toEqual({ listed: [], logged: [] });
  });

  it('takes another card after a decline', async () => {
    const { mock, pay } = await start();
    expect([await pay('pm_declined'), await pay()]).toEqual(['card_declined', 'ok']);
    expect(mock.charges).toEqual([500]);
  });

  it('takes another card after a decline whose response was lost', async () => {
    const { mock, pay } = await start();
    mock.faults.push('reset');
    expect([await pay('pm_declined'), await pay()]).toEqual([UNFINISHED, UNFINISHED]);
    await recover();
    expect(await pay()).toBe('ok');
    expect(mock.charges).toEqual([500]);
  });

  it.each([401, 429] as const)('is refused by a first %d', async (status) => {
    const { mock, pay, calls } = await start();
    mock.faults.push(status);
    expect(await pay()).not.toMatch(/^ok$|IDEMPOTENCY/);
    expect(await calls.unfinished()).toEqual([]);
    expect(await pay('pm_amex')).toBe('ok');
    expect(mock.charges).toEqual([500]);
  });

  it.each([401, 409, 429] as const)('stays unknown if a %d follows a closed connection', async (status) => {
    const { mock, pay, invoice } = await start();
    mock.faults.push('reset', status);
    expect(await pay()).toBe(UNFINISHED);
    expect(mock.keys).toHaveLength(1);
    expect(await pay()).toBe(UNFINISHED);
    await recover();
    expect(mock.charges).toEqual([500]);
    expect(await invoice()).toMatchObject(PAID);
  });

  it("is made twice with the SDK's default client, which repeats a request although its retries are off", async () => {
    const { mock, pay } = await start({ sdk: { httpClient: undefined } });
    mock.faults.push('reset', 429);
    expect([await pay(), await pay()]).toEqual(['rate_limit', 'ok']);
    expect(mock.charges).toEqual([500, 500]);
  });

  it('stays unknown after a first 409', async () => {
    const { mock, pay } = await start();
    mock.faults.push(409);
    expect(await pay()).toBe(UNFINISHED);
  });

  it('stays unknown if its key was used with other parameters', async () => {
    const { mock, stripe, pay } = await start();
    await stripe.paymentIntents.create(
      { amount: 400, currency: 'eur' },
      { idempotencyKey: 'payment:1:charge' },
    );
    expect([await pay(), await pay()]).toEqual([UNFINISHED, UNFINISHED]);
    expect(mock.charges).toEqual([400]);
  });

  it('is sent again if its request was lost', async () => {
    const { mock, pay, invoice } = await start();
    mock.faults.push('lost');
    expect(await pay()).toBe(UNFINISHED);
    await recover();
    expect(mock.charges).toEqual([500]);
    expect(await invoice()).toMatchObject(PAID);
  });

  it('waits for an operator after a stored 500', async () => {
    const { mock, pay, calls, report } = await start();
    mock.faults.push(500);
    await pay();
    await recover(2);
    expect(await report()).toMatchObject({
      listed: ['recovering'],
      logged: expect.arrayContaining(['RECOVERY_FAILED']),
    });
    await calls.resolveStep('payment:1', 'charge', 'no-effect');
    expect(await pay()).toBe('ok');
    expect(mock.charges).toEqual([500]);
  });
});

describe('the webhook', () => {
  it('waits for the call if it arrives before the response', async () => {
    const { mock, pay, deliver, webhookArrival, invoice } = await start();
    let delivery: Promise<number> | undefined;
    mock.faults.push(async () => {
      const arrival = webhookArrival();
      delivery = deliver();
      await arrival;
    });
    expect(await pay()).toBe('ok');
    expect(await delivery).toBe(201);
    expect(await invoice()).toMatchObject(PAID);
  });

  it('gets 423 if the call keeps the lock for too long, and passes later', async () => {
    const { mock, pay, deliver, invoice } = await start({ waitMs: 0 });
    const statuses: number[] = [];
    mock.faults.push(async () => statuses.push(await deliver()));
    expect(await pay()).toBe('ok');
    expect([...statuses, await deliver()]).toEqual([423, 201]);
    expect(await invoice()).toMatchObject(PAID);
  });

  const FAILURES: [string, (mock: StripeMock, step: string) => unknown][] = [
    ['a closed connection', (mock) => mock.faults.push('reset')],
    ['a 500 that had its effect', (mock) => mock.faults.push('executed-500')],
    [
      'a crash before the result is stored',
      (_, step) => LockTesting.interruptAfter(step, { outcome: 'unknown' }),
    ],
    ['a crash before the booking', (_, step) => LockTesting.interruptAfter(step)],
  ];

  it.each(FAILURES)('books a charge after %s, even twice, and the call completes', async (_, fail) => {
    const { mock, pay, deliver, invoice, calls } = await start();
    fail(mock, 'charge');
    expect(await pay()).toMatch(/^IDEMPOTENCY_/);
    expect([await deliver(), await deliver()]).toEqual([201, 201]);
    expect(await invoice()).toMatchObject(PAID);
    await recover();
    expect(await calls.unfinished()).toEqual([]);
    expect(await pay()).toBe('ok');
    expect(mock.keys).toHaveLength(1);
  });

  it.each(FAILURES)('books a refund after %s, even twice, and the call completes', async (_, fail) => {
    const { mock, pay, refund, deliver, refunds, calls } = await start();
    await pay();
    fail(mock, 'refund');
    expect(await refund('a', 100)).toMatch(/^IDEMPOTENCY_/);
    expect([await deliver(), await deliver()]).toEqual([201, 201]);
    await recover();
    expect(await calls.unfinished()).toEqual([]);
    expect(await refunds()).toEqual([{ id: 'a', invoiceId: '1', amount: 100, stripeId: 're_1' }]);
    expect(mock.keys).toHaveLength(2);
  });

  it('rejects a wrong signature', async () => {
    const { mock, pay, deliver, invoice } = await start();
    mock.faults.push('reset');
    await pay();
    expect(await deliver('whsec_other')).toBe(400);
    expect(await invoice()).toMatchObject({ status: 'OPEN' });
  });
});

describe('a partial refund', () => {
  it('is made once for each id, and is booked without a retry', async () => {
    const { mock, pay, refund, refunds } = await start();
    await pay();
    expect([await refund('a', 100), await refund('a', 100)]).toEqual(['ok', 'ok']);
    mock.faults.push('reset');
    expect(await refund('b', 100)).toBe(UNFINISHED);
    await recover();
    expect(mock.refunds).toEqual([100, 100]);
    expect(await refunds()).toMatchObject([{ stripeId: 're_1' }, { stripeId: 're_2' }]);
  });

  it('is refused if an unfinished one has taken the rest', async () => {
    const { mock, pay, refund } = await start();
    await pay();
    mock.faults.push('reset');
    expect([await refund('a', 400), await refund('b', 400)]).toEqual([UNFINISHED, 'amount_too_large']);
    expect(mock.refunds).toEqual([400]);
  });

  it('is refused after a lost request only when Stripe replays its 400', async () => {
    const { mock, pay, refund, calls } = await start();
    await pay();
    mock.faults.push('lost');
    const told = [await refund('a', 900), await refund('a', 900), await refund('a', 900)];
    expect(told).toEqual([UNFINISHED, UNFINISHED, 'amount_too_large']);
    expect(await calls.unfinished()).toEqual([]);
  });
});
