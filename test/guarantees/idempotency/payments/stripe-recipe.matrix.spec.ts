/* Runs the code of docs/payments/stripe.md and the official SDK against a local mock. */
import { unfenced } from 'nestjs-distributed-lock/typeorm';
import Stripe from 'stripe';
import request from 'supertest';

import { exportsOf, poll, wallClock } from './recipe-files.js';
import { afterTest, boot, QUIET } from './shop.js';
import { StripeMock } from './stripe-mock.js';

const SECRET = 'whsec_test';
const MINUTE = 60_000;
const DAY = 24 * 60 * MINUTE;

let recipe: Awaited<ReturnType<typeof exportsOf>>;
const environment = { ...process.env };
beforeAll(async () => {
  process.env['STRIPE_WEBHOOK_SECRET'] = SECRET;
  recipe = await exportsOf('docs/payments/stripe.md');
});
afterAll(() => void (process.env = environment));

it('sends a request once if fetch() fails with ECONNRESET, as on Bun', async () => {
  const reset = Object.assign(new Error('The socket connection was closed unexpectedly'), {
    code: 'ECONNRESET',
  });
  const send = jest.spyOn(globalThis, 'fetch').mockRejectedValue(reset);
  try {
    const { stripeOptions, refusal } = await exportsOf('docs/payments/stripe.md');
    const stripe = new Stripe('sk_test_mock', { ...stripeOptions, host: '127.0.0.1' });
    const sent = stripe.paymentIntents.create({ amount: 100, currency: 'eur' });
    await expect(sent.catch(refusal)).rejects.toBeInstanceOf(Stripe.errors.StripeConnectionError);
    expect(send).toHaveBeenCalledTimes(1);
  } finally {
    send.mockRestore();
  }
});

async function start(sdk: object = {}, code = recipe) {
  const { Invoice, Payment, Refund, Payments, Refunds, StripeWebhook, stripeOptions } = code;
  const [mock, clock] = [new StripeMock(), wallClock()];
  const stripe = new Stripe('sk_test_mock', { ...stripeOptions, ...sdk, ...(await mock.start()) });
  afterTest(() => mock.stop());
  afterTest(clock.restore);
  const { app, db, report } = await boot({
    entities: [Invoice, Payment, Refund],
    seed: ({ manager }) => manager.insert(Invoice, { id: '1', amount: 500 }),
    controllers: [StripeWebhook],
    providers: [Payments, Refunds, { provide: Stripe, useValue: stripe }],
  });
  await app.listen(0, '127.0.0.1');
  const [payments, refunds] = [app.get(Payments), app.get(Refunds)];
  const invoice = () =>
    db.manager.findOneByOrFail<{ id: string; status: string; intent: string }>(Invoice, { id: '1' });
  let requests = 0;
  return {
    ...{ mock, stripe, db, payments, refunds, report, invoice },
    status: async () => (await invoice()).status,
    pay: (method: string, amount = 500) =>
      payments.start({ subjectId: '1', requestId: `r${++requests}`, amount, customer: 'cus_1', method }),
    refund: async (amount: number) =>
      refunds.start({
        subjectId: '1',
        requestId: `r${++requests}`,
        amount,
        intent: (await invoice()).intent,
      }),
    after: (ms: number) => (clock.skip(ms), poll(payments, refunds)),
    /** Delivers a webhook event about this Stripe object, and returns the response's status. */
    async deliver(object: object, secret = SECRET) {
      const payload = JSON.stringify({ object: 'event', data: { object } });
      const signature = stripe.webhooks.generateTestHeaderString({ payload, secret });
      return (
        await request(app.getHttpServer())
          .post('/webhooks/stripe')
          .type('json')
          .set('Stripe-Signature', signature)
          .send(payload)
      ).status;
    },
  };
}

describe('a saved card', () => {
  it('is charged with the id of its row as key, after another was declined, and logs nothing', async () => {
    const { mock, pay, invoice, report } = await start();
    await invoice(); // as a controller does, for the amount
    await expect(pay('pm_visa', 5)).rejects.toThrow('Wrong invoice or amount');
    const rows = [await pay('pm_declined'), await pay('pm_visa')];
    await expect(pay('pm_visa')).rejects.toThrow('The invoice is PAID');
    expect(rows).toMatchObject([{ status: 'FAILED', detail: 'card_declined' }, { status: 'SUCCEEDED' }]);
    expect([mock.keys, mock.charges]).toEqual([rows.map(({ id }) => id), [500]]);
    expect(await invoice()).toMatchObject({ status: 'PAID', intent: 'pi_2' });
    expect(await report()).toEqual(QUIET);
  });

  it('pays after a failed challenge, an abandoned one and a passed one', async () => {
    const { mock, pay, payments, deliver, status, after } = await start();
    const failed = await pay('pm_3ds');
    expect(failed).toMatchObject({ status: 'PENDING', detail: 'https://challenge.example' });
    await deliver(Object.assign(mock.get(failed.providerId), { status: 'requires_payment_method' }));
    expect(await payments.cancel((await pay('pm_3ds')).id)).toMatchObject({ status: 'FAILED' });
    mock.get((await pay('pm_3ds')).providerId).status = 'succeeded';
    await after(MINUTE);
    expect([await status(), mock.charges, await payments.problems()]).toEqual(['PAID', [500], []]);
  });

  it('loses the URL of a passed challenge while the payment is still processing', async () => {
    const { mock, pay, payments } = await start();
    const { id, providerId, detail } = await pay('pm_3ds');
    expect(detail).toBe('https://challenge.example');
    Object.assign(mock.get(providerId), { status: 'processing', next_action: null });
    expect(await payments.settle(id)).toMatchObject({ status: 'PENDING', detail: '' });
  });

  it.each([400, 401, 403, 429] as const)('is not declined by a %d, and can be tried again', async (code) => {
    const { mock, pay } = await start();
    mock.faults.push(code);
    expect([(await pay('pm_visa')).status, (await pay('pm_visa')).status]).toEqual([
      'NOT_RECEIVED',
      'SUCCEEDED',
    ]);
  });

  it.each([
    ['reset', 'PAID', [500]],
    ['executed-500', 'PAID', [500]],
    ['lost', 'OPEN', []],
    [500, 'OPEN', []],
  ] as const)(
    'stays reserved after "%s" and a failed look-up, and ends as %s',
    async (fault, end, charges) => {
      const { mock, pay, after, status } = await start();
      mock.faults.push(fault, 429);
      await pay('pm_visa');
      await after(11 * MINUTE);
      expect(await status()).toBe('PAYING');
      await after(MINUTE);
      expect([await status(), mock.charges, mock.keys.length]).toEqual([end, charges, 1]);
    },
  );

  it("is released although charged with the SDK's default client", async () => {
    const { mock, pay, status } = await start({ httpClient: Stripe.createNodeHttpClient() });
    mock.faults.push('reset', 429);
    await pay('pm_visa');
    expect([await status(), mock.charges]).toEqual(['OPEN', [500]]);
  });
});

describe('a Checkout session', () => {
  it('stays reserved after a decline on its page, and is booked once for two events', async () => {
    const { mock, pay, deliver, invoice, status } = await start();
    const { providerId, detail } = await pay('checkout');
    mock.submit(providerId, 'pm_declined');
    await deliver(mock.get(providerId));
    expect([detail, await status()]).toEqual(['https://checkout.example', 'PAYING']);
    const { id: intent } = mock.submit(providerId, 'pm_visa');
    expect(await Promise.all([deliver(mock.get(providerId)), deliver(mock.get(providerId))])).toEqual([
      201, 201,
    ]);
    expect(await invoice()).toMatchObject({ status: 'PAID', intent });
  });

  it('is cancelled although its response was lost, but not once it is paid', async () => {
    const { mock, pay, payments } = await start();
    mock.faults.push('reset');
    expect((await payments.cancel((await pay('checkout')).id)).status).toBe('FAILED');
    const { id, providerId } = await pay('checkout');
    mock.submit(providerId, 'pm_visa');
    expect((await payments.cancel(id)).status).toBe('SUCCEEDED');
  });
});

it.each([
  ['checkout', 'succeeded', 'PAID'],
  ['checkout', 'requires_payment_method', 'OPEN'],
  ['pm_sepa', 'succeeded', 'PAID'],
  ['pm_sepa', 'requires_payment_method', 'OPEN'],
])('keeps a direct debit by %s reserved for two weeks, until it is %s', async (method, result, end) => {
  const { mock, pay, payments, after, status } = await start();
  const { providerId } = await pay(method);
  const intent = method === 'checkout' ? mock.submit(providerId, 'pm_sepa') : mock.get(providerId);
  await after(14 * DAY);
  expect([await status(), await payments.problems()]).toEqual(['PAYING', []]);
  intent.status = result;
  await after(DAY);
  expect(await status()).toBe(end);
});

describe('a refund', () => {
  it('is reserved while it is pending, and released if it fails', async () => {
    const { mock, pay, payments, refund, deliver } = await start();
    const paid = await pay('pm_visa');
    mock.refundStatus = 'pending';
    const { providerId } = await refund(300);
    await expect(refund(201)).rejects.toThrow('Conflict');
    expect(await payments.read(paid.id)).toMatchObject({ refundPending: 300, refunded: 0 });
    await deliver(Object.assign(mock.get(providerId), { status: 'failed' }));
    expect(await payments.read(paid.id)).toMatchObject({ refundPending: 0, refunded: 0 });
  });

  it('is listed if it fails after its success, and an operator takes it back', async () => {
    const { mock, pay, payments, refund, refunds, after } = await start();
    const paid = await pay('pm_visa');
    const [{ id, providerId }] = [await refund(300), await refund(100)];
    expect(await payments.read(paid.id)).toMatchObject({ refundPending: 0, refunded: 400 });
    mock.get(providerId).status = 'failed';
    await after(20 * DAY);
    expect(await refunds.problems()).toMatchObject([{ id, problem: 'conflict' }]);
    await refunds.resolve(id, 'FAILED');
    expect(await payments.read(paid.id)).toMatchObject({ refundPending: 0, refunded: 100 });
  });

  it('that fails after the invoice was paid again changes only the sums of its own payment', async () => {
    const { mock, pay, payments, refund, refunds, db } = await start();
    const first = await pay('pm_visa');
    const { id, providerId } = await refund(100);
    await unfenced('reopens it', () => db.manager.update(recipe.Invoice, { id: '1' }, { status: 'OPEN' }));
    const second = await pay('pm_visa');
    await refund(500);
    mock.get(providerId).status = 'failed';
    await refunds.resolve(id, 'FAILED');
    expect([await payments.read(first.id), await payments.read(second.id)]).toMatchObject([
      { refunded: 0 },
      { refunded: 500 },
    ]);
  });

  it("from Stripe's dashboard is neither booked nor listed", async () => {
    const { stripe, pay, payments, refunds, deliver } = await start();
    const { id, providerId } = await pay('pm_visa');
    expect(await deliver(await stripe.refunds.create({ payment_intent: providerId, amount: 100 }))).toBe(201);
    expect([(await payments.read(id)).refunded, await refunds.problems()]).toEqual([0, []]);
  });

  it('is listed if it never arrived', async () => {
    const { mock, pay, refund, refunds, after } = await start();
    await pay('pm_visa');
    mock.faults.push('lost');
    await refund(300);
    await after(11 * MINUTE);
    expect(await refunds.problems()).toMatchObject([{ problem: 'not-received' }]);
  });
});

it('books nothing for the event of another application, or for a wrong signature', async () => {
  const { mock, pay, deliver, status } = await start();
  const { id, providerId } = await pay('checkout');
  const foreign = { id: 'pi_9', status: 'succeeded', amount: 5 };
  for (const metadata of [null, { invoiceId: '1' }, { rowId: 'theirs' }, { rowId: id }])
    expect(await deliver({ ...foreign, metadata })).toBe(201);
  mock.submit(providerId, 'pm_visa');
  expect([await deliver(mock.get(providerId), 'whsec_other'), await status()]).toEqual([400, 'PAYING']);
});

it('retrieves by id whatever has one', async () => {
  const { mock, pay, payments, refund, after } = await start();
  await pay('pm_declined');
  const session = await pay('checkout');
  mock.submit(session.providerId, 'pm_visa');
  await payments.settle(session.id);
  await refund(100);
  await after(DAY);
  expect(mock.reads.sort()).toEqual(
    ['checkout/sessions/cs_2', 'payment_intents/pi_1', 'payment_intents/pi_3', 'refunds/re_4'].map(
      (path) => `/v1/${path}`,
    ),
  );
});

it('gives up a lost Checkout request after seconds, and a lost charge only after ten minutes', async () => {
  const { mock, pay, after, status } = await start();
  const statuses = [];
  for (const method of ['checkout', 'pm_visa']) {
    mock.faults.push('lost');
    await pay(method);
    await after(6_000);
    statuses.push(await status());
  }
  expect(statuses).toEqual(['OPEN', 'PAYING']);
});

it('takes another card in the same form after a failed challenge, without a webhook', async () => {
  const { mock, payments } = await start();
  const form = { subjectId: '1', requestId: 'form', amount: 500, customer: 'cus_1' };
  mock.get((await payments.start({ ...form, method: 'pm_3ds' })).providerId).status =
    'requires_payment_method';
  await expect(payments.start({ ...form, method: 'pm_visa' })).rejects.toMatchObject({
    status: 422,
    response: { status: 'FAILED' },
  });
  await payments.start({ ...form, requestId: 'renewed', method: 'pm_visa' });
  expect(mock.charges).toEqual([500]);
});

it('tells a client with a new request id why it cannot pay, and lets it pay after a cancel', async () => {
  const { mock, db, pay, payments } = await start();
  await pay('pm_3ds');
  await expect(pay('pm_visa')).rejects.toMatchObject({ status: 409, message: 'The invoice is PAYING.' });
  const where = { subjectId: '1', status: 'PENDING' };
  const { id } = await db.manager.findOneByOrFail<typeof where & { id: string }>(recipe.Payment, where);
  await payments.cancel(id);
  await pay('pm_visa');
  expect(mock.charges).toEqual([500]);
});

it('lists a status that Stripe has added', async () => {
  const { mock, pay, payments, after, status } = await start();
  mock.get((await pay('pm_sepa')).providerId).status = 'in_review';
  await after(MINUTE);
  expect([await status(), await payments.problems()]).toMatchObject([
    'PAYING',
    [{ problem: 'unknown-status' }],
  ]);
});

it('keeps an authorization pending until it is cancelled, expires or is captured', async () => {
  const manual = await exportsOf('docs/payments/stripe.md', (code) =>
    code.replace('confirm: true,', "$& capture_method: 'manual',"),
  );
  const { mock, stripe, pay, payments, after, status } = await start({}, manual);
  expect((await payments.cancel((await pay('pm_visa')).id)).status).toBe('FAILED');
  mock.get((await pay('pm_visa')).providerId).status = 'canceled';
  await after(MINUTE);
  const { id, providerId } = await pay('pm_visa');
  await after(MINUTE);
  expect([await status(), mock.charges]).toEqual(['PAYING', []]);
  await stripe.paymentIntents.capture(providerId);
  await payments.settle(id);
  expect([await status(), mock.charges]).toEqual(['PAID', [500]]);
});
