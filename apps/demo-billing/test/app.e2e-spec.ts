import { mkdtempSync } from 'node:fs';
import type { Server } from 'node:http';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

import type { INestApplication } from '@nestjs/common';
import { Test } from '@nestjs/testing';
import { LockEvents } from 'nestjs-distributed-lock';
import request from 'supertest';

import { removeDatabaseFolder } from './database-folder.js';
import { AppModule } from '../src/app.module.js';
import { StatementRenderer } from '../src/billing/statement-renderer.js';
import {
  CardDeclinedError,
  GatewayUnreachableError,
  PaymentGateway,
} from '../src/gateway/payment-gateway.js';

const TENANT = { 'X-Tenant': 'Gulf Trading Co.' };
/** Mistakes that only cause a warning. */
const MISTAKES = [
  'READ_BYPASSED_TRANSACTION',
  'WRITE_OUTLIVED_TRANSACTION',
  'WRITE_IN_OWN_TRANSACTION',
  'ERROR_STORED',
  'STEPS_BEHIND_STOPPING_CALL',
  'TRANSACTION_UNTRACKED',
  'WRITE_BEFORE_STEP',
];

describe('AppModule (e2e)', () => {
  const folder = mkdtempSync(join(tmpdir(), 'billing-'));
  const gateway = { charge: jest.fn(), refund: jest.fn() };
  const warnings: string[] = [];
  let app: INestApplication<Server>;

  async function boot() {
    const module = await Test.createTestingModule({ imports: [AppModule] })
      .overrideProvider(PaymentGateway)
      .useValue(gateway)
      .compile();
    app = module.createNestApplication();
    app.get(LockEvents).subscribe((event) => void (event.type === 'warning' && warnings.push(event.code)));
    await app.listen(0, '127.0.0.1');
  }

  const api = () => request(app.getHttpServer());
  const pathOf = (id: string) => `/invoices/${encodeURIComponent(id)}`;
  const read = (id: string) => api().get(pathOf(id)).set(TENANT);
  const pay = (id: string, key: string) =>
    api()
      .post(`${pathOf(id)}/pay`)
      .set(TENANT)
      .set('Idempotency-Key', key);
  const refund = (id: string, key: string, amount: unknown) =>
    api()
      .post(`${pathOf(id)}/refunds`)
      .set(TENANT)
      .set('Idempotency-Key', key)
      .send({ amount });
  const create = (fields: object) =>
    api()
      .post('/invoices')
      .set(TENANT)
      .send({ customer: 'Ada', amount: '100', currency: 'EUR', dueDate: '2026-01-31', ...fields });
  const transfer = (key: string, body: object) =>
    api().post('/transfers').auth('operator', 'secret').set('Idempotency-Key', key).send(body);
  const issueStatement = (id: string) =>
    api()
      .post(`${pathOf(id)}/statement`)
      .set(TENANT);

  beforeAll(async () => {
    jest.replaceProperty(process, 'env', {
      DATABASE_URL: `sqlite:${join(folder, 'billing.db')}`,
      SAMPLE_INVOICES: join(import.meta.dirname, '../data/invoices.csv'),
      OPERATOR_PASSWORD: 'secret',
    });
    await boot();
  });
  afterEach(() => expect(warnings.splice(0).filter((code) => MISTAKES.includes(code))).toEqual([]));
  beforeEach(() => {
    gateway.charge.mockReset().mockResolvedValue({ chargeId: 'ch_1' });
    gateway.refund.mockReset();
  });
  afterAll(async () => {
    await app.close();
    jest.restoreAllMocks();
    removeDatabaseFolder(folder);
  });

  it('lists the invoices of one tenant', async () => {
    const { body: all } = await api().get('/invoices').set(TENANT).expect(200);
    expect(all).toHaveLength(40);
    expect(all[0]).toMatchObject({ id: 'GTC/2025/0003', amount: '557.964 KWD' });
    await api().get('/invoices').query({ after: all[38].id }).set(TENANT).expect(200, [all[39]]);
    await api().get('/invoices').expect(401);
    await read('NW-2025-0001').expect(404);
  });

  it('pays once, and replays the receipt, also after a restart', async () => {
    const { body: receipt } = await pay('GTC/2025/0003', 'first').expect(201);
    await app.close();
    await boot();
    await pay('GTC/2025/0003', 'first').expect('Idempotent-Replayed', 'true').expect(201, receipt);
    await pay('GTC/2025/0003', 'another key').expect(201, receipt);
    expect(gateway.charge).toHaveBeenCalledTimes(1);
    expect((await read('GTC/2025/0003')).body.status).toBe('SETTLED');
  });

  it('rejects a payment without a key, and a key that was used for another invoice', async () => {
    await api()
      .post(`${pathOf('GTC/2025/0009')}/pay`)
      .set(TENANT)
      .expect(400);
    await pay('GTC/2025/0009', 'reused').expect(201);
    await pay('GTC/2025/0015', 'reused').expect(422);
    expect(gateway.charge).toHaveBeenCalledTimes(1);
  });

  it('rejects a statement if the invoice was paid while it was rendered, and stores that of the retry', async () => {
    const id = 'GTC/2025/0021';
    const renderer = app.get(StatementRenderer);
    jest.spyOn(renderer, 'render').mockImplementationOnce(async (invoice) => {
      await pay(id, 'meanwhile').expect(201);
      return renderer.render(invoice);
    });
    const stale = await issueStatement(id);
    expect([stale.status, stale.body.code]).toEqual([503, 'FENCED_OUT']);
    expect((await read(id)).body).toMatchObject({ status: 'SETTLED', statement: null });

    await issueStatement(id).expect(201);
    expect((await read(id)).body.statement).toContain('was paid on');
  });

  it('creates an invoice once, and rejects another one with its id', async () => {
    const { body: invoice } = await create({ id: 'new' }).expect(201);
    expect(invoice).toMatchObject({ id: 'new', amount: '100.00 EUR', status: 'READY', refunded: '0.00 EUR' });
    await create({ id: 'new' }).expect(201, invoice);
    await create({ id: 'new', amount: '101' }).expect(409);
    await create({ id: 'NW-2025-0001' }).expect(409);
    await read('new').expect(200, invoice);
  });

  it.each([
    ['id', ''],
    ['id', 'x'.repeat(101)],
    ['customer', undefined],
    ['amount', 12.5],
    ['amount', '1.005'],
    ['currency', 'EURO'],
    ['dueDate', '2026-02-30'],
    ['dueDate', 'tomorrow'],
  ])('creates no invoice whose %s is %j', async (field, value) => {
    const { body } = await create({ id: 'invalid', [field]: value }).expect(400);
    expect(body.message).toMatch(new RegExp(`^${field} `));
    await read('invalid').expect(404);
  });

  it('declines a card with 402, and takes another one', async () => {
    await create({ id: 'declined' }).expect(201);
    gateway.charge.mockRejectedValueOnce(new CardDeclinedError('declined'));
    await pay('declined', 'bad card').send({ card: 'bad' }).expect(402);
    await pay('declined', 'bad card').send({ card: 'bad' }).expect(402);
    expect((await read('declined')).body.status).toBe('DECLINED');
    await pay('declined', 'good card').send({ card: 'good' }).expect(201);
    expect((await read('declined')).body).toMatchObject({ status: 'SETTLED', chargeId: 'ch_1' });
    await pay('declined', 'third card')
      .send({ card: 'third' })
      .expect(409, /with another card/);
    expect(gateway.charge.mock.calls).toMatchObject([[{ card: 'bad' }], [{ card: 'good' }]]);
  });

  it('says that a payment is pending after a timeout, and finishes it at the retry', async () => {
    await create({ id: 'slow' }).expect(201);
    gateway.charge.mockRejectedValueOnce(new GatewayUnreachableError());
    const { body } = await pay('slow', 'slow').expect(503);
    expect(body).toMatchObject({ code: 'IDEMPOTENCY_UNFINISHED', outcome: 'unknown' });
    await pay('slow', 'slow').expect(201);
  });

  it('refunds a paid invoice in parts, each once, up to its amount', async () => {
    await create({ id: 'refunded' }).expect(201);
    await refund('refunded', 'unpaid', '30').expect(409);
    await pay('refunded', 'to be refunded').expect(201);
    const { body: first } = await refund('refunded', 'part 1', '30').expect(201);
    await refund('refunded', 'part 1', '30').expect(201, first);
    await refund('refunded', 'part 2', '30').expect(201);
    await refund('refunded', 'part 3', '40.01').expect(409, /Only 40.00 EUR/);
    await refund('refunded', 'part 4', '-1').expect(400);
    expect((await read('refunded')).body).toMatchObject({ refunded: '60.00 EUR', refundPending: '0.00 EUR' });
    expect(gateway.refund).toHaveBeenCalledTimes(2);
  });

  it('transfers once for the operator, and never more than an account has', async () => {
    const rent = { from: 'operations', to: 'rent', amount: '6000.00' };
    await api().post('/transfers').set('Idempotency-Key', 'stranger').send(rent).expect(401);
    await transfer('january', rent).expect(201, rent);
    await transfer('january', rent).expect(201, rent);
    await transfer('february', rent).expect(409);
    await transfer('circle', { ...rent, to: 'operations' }).expect(400);
    await transfer('nowhere', { ...rent, to: 'nowhere' }).expect(404);
    const { body: accounts } = await api().get('/accounts').auth('operator', 'secret').expect(200);
    expect(accounts).toContainEqual({ id: 'operations', balance: '4000.00 EUR' });
    expect(accounts).toContainEqual({ id: 'rent', balance: '16000.00 EUR' });
  });

  it('shows the dashboard to the operator only', async () => {
    await api().get('/locks').expect(401);
    await api().get('/locks').auth('operator', 'wrong').expect(401);
    await api().get('/locks').auth('operator', 'secret').expect(200);
  });

  it('reports health and metrics', async () => {
    await api()
      .get('/health')
      .expect(200, /"locks":\{.*"status":"up"/);
    await api()
      .get('/metrics')
      .expect(200, /^# TYPE \w*lock/m);
  });
});
