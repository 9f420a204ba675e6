import { mkdtempSync } from 'node:fs';
import type { Server } from 'node:http';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

import { Logger, type INestApplication } from '@nestjs/common';
import { Test } from '@nestjs/testing';
import request from 'supertest';

import { removeDatabaseFolder } from './database-folder.js';
import { AppModule } from '../src/app.module.js';
import { appConfig } from '../src/config/app.config.js';
import { GatewayUnreachableError, PaymentGateway } from '../src/gateway/payment-gateway.js';
import { MockProvider } from '../src/provider/mock-provider.js';
import { ProviderClient } from '../src/provider/provider-client.js';

const TENANT = { 'X-Tenant': 'Nordwind' };
const IBAN = 'DE89370400440532013000';

describe('checkouts and payouts (e2e)', () => {
  const folder = mkdtempSync(join(tmpdir(), 'billing-'));
  const gateway = { charge: jest.fn() };
  let provider: MockProvider;
  let app: INestApplication<Server>;
  let invoice: string;
  let invoices = 0;

  const api = () => request(app.getHttpServer());
  const post = (path: string, key = path) =>
    api().post(path).set(TENANT).auth('operator', 'secret').set('Idempotency-Key', key);
  const get = async (path: string) =>
    (await api().get(path).set(TENANT).auth('operator', 'secret').expect(200)).body;
  const checkout = (key: string) => post(`${invoice}/checkouts`, key);
  const status = async () => (await get(invoice)).status;
  const atProvider = (id: string) => provider.payments.filter(({ reference }) => reference === id);
  const notify = (kind: string, reference: string) =>
    api().post(`/webhooks/${kind}`).send({ reference }).expect(204);
  const balance = async (id: string) =>
    (await get('/accounts')).find((account: { id: string }) => account.id === id).balance;

  beforeAll(async () => {
    provider = await MockProvider.start({ webhookOf: () => 'missing' }); // the tests send them
    jest.replaceProperty(process, 'env', {
      DATABASE_URL: `sqlite:${join(folder, 'billing.db')}`,
      SAMPLE_INVOICES: join(import.meta.dirname, '../data/invoices.csv'),
      OPERATOR_PASSWORD: 'secret',
      GATEWAY_URL: provider.url,
      GATEWAY_TIMEOUT_MS: '60000',
      RUN_JOBS: 'false',
    });
    const module = await Test.createTestingModule({ imports: [AppModule] })
      .overrideProvider(PaymentGateway)
      .useValue(gateway)
      .compile();
    app = module.createNestApplication();
    await app.listen(0, '127.0.0.1');
  });
  beforeEach(async () => {
    gateway.charge.mockReset().mockResolvedValue({ chargeId: 'ch_1' });
    const id = `I-${++invoices}`;
    await post('/invoices')
      .send({ id, customer: 'Ada', amount: '100', currency: 'EUR', dueDate: '2026-01-31' })
      .expect(201);
    invoice = `/invoices/${id}`;
  });
  afterAll(async () => {
    await app.close();
    await provider.close();
    jest.restoreAllMocks();
    removeDatabaseFolder(folder);
  });

  it('shows a page for a checkout that does not exist', () =>
    api()
      .get('/checkouts/nope')
      .expect(404)
      .expect('Content-Type', /html/)
      .expect(/There is no such checkout/));

  it('ends a checkout of the built-in mock once that has gone, and not before', async () => {
    const client = app.get(ProviderClient);
    const config = jest.replaceProperty(
      app.get<{ gatewayUrl?: string }>(appConfig.KEY),
      'gatewayUrl',
      undefined,
    );
    const { body } = await checkout('form').expect(201);
    const find = jest.spyOn(client, 'find').mockResolvedValue(null); // as the mock of another process responds
    await api()
      .get(`/checkouts/${body.id}`)
      .expect(/Your payment is pending/);
    await client.onApplicationShutdown();
    await api()
      .get(`/checkouts/${body.id}`)
      .expect(/The mock provider was restarted[^]*Try again/);
    expect(await status()).toBe('READY');
    find.mockRestore();
    config.restore();
  });

  it('opens one checkout for a double click, and books it when the provider says so', async () => {
    const [{ body }, second] = await Promise.all([
      checkout('form').expect(201),
      checkout('form').expect(201),
    ]);
    expect(second.body).toEqual(body);
    expect(atProvider(body.id)).toMatchObject([{ url: body.url, amountMinor: '10000', state: 'open' }]);
    await notify('checkouts', body.id);
    expect(await status()).toBe('IN_CHECKOUT');
    provider.finish(atProvider(body.id)[0]!, 'paid');
    await Promise.all([
      notify('checkouts', body.id),
      api()
        .get(`/checkouts/${body.id}`)
        .expect(200, /<h1>Paid/),
    ]);
    expect(await get(invoice)).toMatchObject({ status: 'SETTLED', chargeId: atProvider(body.id)[0]!.id });
    await post(`${invoice}/pay`).expect(201);
    expect(gateway.charge).not.toHaveBeenCalled();
  });

  it('ends an abandoned checkout for a new one, but not for a late retry of the old one', async () => {
    const { body: first } = await checkout('first').expect(201);
    const { body: second } = await checkout('second').expect(201);
    await checkout('first').expect(201, { ...first, status: 'FAILED', url: null });
    expect([first, second].map(({ id }) => atProvider(id)[0]!.state)).toEqual(['failed', 'open']);
  });

  it('starts no second checkout if the first was paid without a webhook', async () => {
    const { body } = await checkout('first').expect(201);
    provider.finish(atProvider(body.id)[0]!, 'paid');
    await checkout('second').expect(409, /is SETTLED/);
  });

  it('gives a payment form to "Try again" of the first result, after a second decline', async () => {
    const { body } = await checkout('form').expect(201);
    const retry = async () =>
      (await api().post(`/checkouts/${body.id}/retry`).expect(303)).headers['location'];
    for (let declines = 0; declines < 3; declines += 1) {
      provider.finish(provider.payments.at(-1)!, 'failed', 'The card was declined');
      const urls = await Promise.all([retry(), retry()]);
      const next = provider.payments.at(-1)!;
      expect([next.state, ...urls]).toEqual(['open', next.url, next.url]);
    }
  });

  it('logs the states of a checkout, and its page gives the reason and another try', async () => {
    const log = jest.spyOn(Logger, 'log').mockImplementation(() => undefined);
    const { body } = await checkout('form').expect(201);
    const page = async (id: string) => (await api().get(`/checkouts/${id}`).expect(200)).text;
    const retry = async () =>
      (await api().post(`/checkouts/${body.id}/retry`).expect(303)).headers['location'];
    expect(await page(body.id)).toContain(`href="${body.url}"`);
    expect(await retry()).toBe(`/checkouts/${body.id}`);

    provider.finish(atProvider(body.id)[0]!, 'failed', 'The <card> was declined');
    expect(await page(body.id)).toMatch(/<h1>Not paid.*The &#60;card&#62; was declined.*Try again/s);
    const [url, again] = await Promise.all([retry(), retry()]);
    const second = provider.payments.at(-1)!;
    expect([url, again]).toEqual([second.url, second.url]);

    provider.finish(second, 'paid');
    expect(await page(second.reference)).toMatch(/<h1>Paid.*100\.00 EUR/s);
    expect(await page(body.id)).toMatch(/is already paid(?!.*Try again)/s);
    expect(log.mock.calls.map(([line]) => String(line).split(': ')[1])).toEqual([
      'PENDING',
      'FAILED (The <card> was declined)',
      'PENDING',
      'SUCCEEDED',
    ]);
    log.mockRestore();
  });

  it('lists a state that it does not know, and offers no second payment meanwhile', async () => {
    const { body } = await checkout('form').expect(201);
    Object.assign(atProvider(body.id)[0]!, { state: 'in_review' });
    await api()
      .get(`/checkouts/${body.id}`)
      .expect(200, /Do not pay again/);
    expect(await get('/payments/problems')).toMatchObject([{ id: body.id, problem: 'unknown-status' }]);
    atProvider(body.id)[0]!.state = 'paid';
    await notify('checkouts', body.id);
    expect([await status(), await get('/payments/problems')]).toEqual(['SETTLED', []]);
  });

  it('neither charges nor voids an invoice in checkout, and does once that has ended', async () => {
    await checkout('form').expect(201);
    await post(`${invoice}/pay`).expect(409, /IN_CHECKOUT/);
    await post(`${invoice}/void`).expect(409, /IN_CHECKOUT/);
    expect(gateway.charge).not.toHaveBeenCalled();
    await api().delete(`${invoice}/checkouts`).set(TENANT).expect(204);
    await post(`${invoice}/pay`, `${invoice}/again`).expect(201);
    await post(`${invoice}/void`).expect(409, /SETTLED/);
  });

  it('neither checks out nor voids an invoice whose charge has timed out', async () => {
    gateway.charge.mockRejectedValueOnce(new GatewayUnreachableError());
    await post(`${invoice}/pay`).expect(503);
    await checkout('form').expect(409, /CHARGING/);
    await post(`${invoice}/void`).expect(409, /CHARGING/);
  });

  it('takes no payment for a void invoice', async () => {
    await post(`${invoice}/void`).expect(201);
    await post(`${invoice}/void`).expect(201);
    await checkout('form').expect(409, /VOID/);
    await post(`${invoice}/pay`).expect(409, /VOID/);
    expect([await status(), gateway.charge.mock.calls]).toEqual(['VOID', []]);
  });

  it('rejects bad requests, and ignores the webhook of a foreign payment', async () => {
    await api()
      .post(`${invoice}/checkouts`)
      .set(TENANT)
      .expect(400, /Idempotency-Key/);
    await api().post(`${invoice}/checkouts`).set('X-Tenant', 'other').set('Idempotency-Key', 'k').expect(404);
    await post('/payouts').send({ from: 'rent', iban: 'none', amount: '1' }).expect(400, /iban/);
    await post('/payouts').send({ from: 'nowhere', iban: IBAN, amount: '1' }).expect(404);
    await post('/payouts').send({ from: 'rent', iban: IBAN, amount: '10000.01' }).expect(409);
    await post('/payments/none/resolve').send({ decision: 'PAID' }).expect(400);
    await post('/payments/none/resolve').send({ decision: 'FAILED' }).expect(404);
    await api().post('/payouts').expect(401);
    await api().get('/payments/problems').expect(401);
    await api().get('/checkouts/none').expect(404);
    await notify('checkouts', 'order-of-another-shop');
    expect(await status()).toBe('READY');
  });

  it('pays out once, lists a transfer that comes back, and credits it at the decision of the operator', async () => {
    const payout = () =>
      post('/payouts', 'rent').send({ from: 'rent', iban: IBAN, amount: '250' }).expect(201);
    const { body } = await payout();
    await payout();
    const reused = await post('/payouts', 'rent')
      .send({ from: 'rent', iban: IBAN, amount: '251' })
      .expect(422);
    expect(reused.body).toMatchObject({ id: body.id, status: 'PENDING' });
    expect(atProvider(body.id)).toHaveLength(1);
    provider.finish(atProvider(body.id)[0]!, 'paid');
    await notify('transfers', body.id);
    expect([(await get(`/payouts/${body.id}`)).status, await balance('rent')]).toEqual([
      'SUCCEEDED',
      '9750.00 EUR',
    ]);

    atProvider(body.id)[0]!.state = 'failed';
    await notify('transfers', body.id);
    expect(await get('/payments/problems')).toMatchObject([
      { id: body.id, kind: 'Payout', problem: 'conflict' },
    ]);
    const decide = (decision: string) => post(`/payments/${body.id}/resolve`).send({ decision });
    await decide('SUCCEEDED').expect(409);
    await decide('FAILED').expect(201);
    await decide('FAILED').expect(201);
    expect([await get('/payments/problems'), await balance('rent')]).toEqual([[], '10000.00 EUR']);
  });
});
