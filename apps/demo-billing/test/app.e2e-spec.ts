import { mkdtempSync, rmSync } from 'node:fs';
import type { Server } from 'node:http';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

import type { INestApplication } from '@nestjs/common';
import { Test } from '@nestjs/testing';
import request from 'supertest';

import { AppModule } from '../src/app.module.js';
import { StatementRenderer } from '../src/billing/statement-renderer.js';
import { PayoutGateway } from '../src/gateway/payout-gateway.js';

const TENANT = { 'X-Tenant': 'Gulf Trading Co.' };

describe('AppModule (e2e)', () => {
  const folder = mkdtempSync(join(tmpdir(), 'billing-'));
  const gateway = { send: jest.fn() };
  let app: INestApplication<Server>;

  async function boot() {
    const module = await Test.createTestingModule({ imports: [AppModule] })
      .overrideProvider(PayoutGateway)
      .useValue(gateway)
      .compile();
    app = module.createNestApplication();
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
  beforeEach(() => gateway.send.mockReset());
  afterAll(async () => {
    await app.close();
    jest.restoreAllMocks();
    rmSync(folder, { recursive: true });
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
    expect(gateway.send).toHaveBeenCalledTimes(1);
    expect((await read('GTC/2025/0003')).body.status).toBe('SETTLED');
  });

  it('rejects a payment without a key, and a key that was used for another invoice', async () => {
    await api()
      .post(`${pathOf('GTC/2025/0009')}/pay`)
      .set(TENANT)
      .expect(400);
    await pay('GTC/2025/0009', 'reused').expect(201);
    await pay('GTC/2025/0015', 'reused').expect(422);
    expect(gateway.send).toHaveBeenCalledTimes(1);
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
