import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

import { parseLedgerReport } from './charge.js';
import { HttpGateway } from '../../../demo-billing/src/gateway/http-gateway.js';
import { GatewayServer } from './gateway-server.js';
import { Ledger } from './ledger.js';
import {
  RequestRejectedError,
  GatewayUnreachableError,
  PaymentGateway,
  StaleTokenError,
} from '../../../demo-billing/src/gateway/payment-gateway.js';

describe('the payment gateway', () => {
  const folder = mkdtempSync(join(tmpdir(), 'gateway-'));
  const ledger = new Ledger(join(folder, 'ledger.jsonl'));
  const server = new GatewayServer(ledger, { dropResponsesOf: ['lost'], dropRequestsOf: ['ignored'] });
  let address: string;
  let gateway: PaymentGateway;

  beforeAll(async () => {
    address = await server.listen();
    gateway = new HttpGateway(address, 5_000);
  });
  afterAll(async () => {
    await server.close();
    ledger.close();
    rmSync(folder, { recursive: true });
  });

  const money = { amountMinor: 9007199254740993n, currency: 'USD' };
  const chargesOf = async (invoiceId: string) => {
    const report = parseLedgerReport(await (await fetch(`${address}/ledger`)).text());
    return report.charges.filter((charge) => charge.invoiceId === invoiceId);
  };

  it('charges the amount to the last cent', async () => {
    await gateway.charge({
      ...money,
      invoiceId: '請求書 1/a:b',
      fencingToken: 1,
      idempotencyKey: 'payout:1',
    });
    expect(await chargesOf('請求書 1/a:b')).toEqual([
      { ...money, invoiceId: '請求書 1/a:b', chargeId: expect.any(String) },
    ]);
  });

  it('rejects a former owner', async () => {
    await gateway.charge({ ...money, invoiceId: 'A', fencingToken: 2, idempotencyKey: 'payout:A' });
    const late = gateway.charge({ ...money, invoiceId: 'A', fencingToken: 1, idempotencyKey: 'payout:A' });
    await expect(late).rejects.toThrow(StaleTokenError);
  });

  it('loses the first response on demand: the caller does not know, and a second call is not charged', async () => {
    const charge = { ...money, invoiceId: 'lost', fencingToken: 1, idempotencyKey: 'payout:lost' };
    await expect(gateway.charge(charge)).rejects.toThrow(GatewayUnreachableError);
    expect(await chargesOf('lost')).toHaveLength(1);
    await gateway.charge(charge);
    expect(await chargesOf('lost')).toHaveLength(1);
  });

  it('lets the first request time out before it charges, on demand', async () => {
    const charge = { ...money, invoiceId: 'ignored', idempotencyKey: 'payout:ignored' };
    await expect(gateway.charge(charge)).rejects.toThrow(GatewayUnreachableError);
    expect(await chargesOf('ignored')).toEqual([]);
    const { chargeId } = await gateway.charge(charge);
    expect(await chargesOf('ignored')).toMatchObject([{ chargeId }]);
  });

  it('lists its ledger in pages', async () => {
    for (const invoiceId of ['P1', 'P2', 'P3']) await gateway.charge({ ...money, invoiceId });
    const response = await fetch(`${address}/ledger?after=${ledger.report().charges.length - 3}&limit=2`);
    expect(parseLedgerReport(await response.text()).charges.map(({ invoiceId }) => invoiceId)).toEqual([
      'P1',
      'P2',
    ]);
  });

  it('is reported as unreachable, not as having rejected the call', async () => {
    const unreachable = new HttpGateway('http://127.0.0.1:1', 5_000);
    await expect(unreachable.charge({ ...money, invoiceId: 'B' })).rejects.toThrow(GatewayUnreachableError);
  });

  it.each([
    ['{}', 'invoiceId'],
    ['no json', 'JSON'],
    ['null', 'object'],
    ['{"invoiceId":"B","currency":"EUR","amountMinor":1}', 'amountMinor'],
    ['{"invoiceId":"B","currency":"EUR","amountMinor":"0"}', 'amountMinor'],
    ['{"invoiceId":"B","currency":"EUR","amountMinor":"1.5"}', 'amountMinor'],
    ['{"invoiceId":"B","currency":"EUR","amountMinor":"1","fencingToken":"7"}', 'fencingToken'],
    ['{"invoiceId":"B","currency":"EUR","amountMinor":"1","idempotencyKey":""}', 'idempotencyKey'],
  ])('does not guess what %s means', async (body, message) => {
    const response = await fetch(`${address}/charges`, { method: 'POST', body });
    expect(response.status).toBe(400);
    expect(await response.text()).toContain(message);
    expect(await chargesOf('B')).toEqual([]);
  });

  it('distinguishes a key that names another payment from one that can be retried', async () => {
    await gateway.charge({ ...money, invoiceId: 'C', idempotencyKey: 'payout:C' });
    const other = gateway.charge({ ...money, amountMinor: 1n, invoiceId: 'C', idempotencyKey: 'payout:C' });
    await expect(other).rejects.toThrow(RequestRejectedError);
  });
});
