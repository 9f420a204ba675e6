import { describeWithServers, startPostgres, startRedis, type TestServer } from '../support/servers/index.js';
import { storeChoice, type StoreChoice } from '../../apps/demo-harness/src/command-line/demo-options.js';
import { COMPILE_TIMEOUT_MS, compileDemo } from './demo-run.js';
import { invoice, PayDesk, type PayResponse } from './pay-desk.js';

const REQUESTS = 50;
/** A killed process leaves a record and a lock behind, which have to lapse first. */
const TIMEOUT_MS = 30_000;
const OTHER_TENANT = 'Řeka s.r.o.';

const ids = ['storm', 'keys', 'lost', 'killed', 'first', 'second', 'keyless', 'mine'];
const invoices = [...ids.map((id) => invoice(id)), invoice('theirs', OTHER_TENANT)];
const embedded = { stop: () => Promise.resolve(), choice: { kind: 'embedded' } as StoreChoice };

async function onServer(start: () => Promise<TestServer>) {
  const server = await start();
  return { stop: () => server.stop(), choice: storeChoice(server.url) };
}

describe.each([
  ['SQLite', [], () => Promise.resolve(embedded)],
  ['Redis', ['redis'], () => onServer(startRedis)],
  ['PostgreSQL', ['postgres'], () => onServer(startPostgres)],
] as const)('POST /invoices/:id/pay at two processes on %s', (_, kinds, start) => {
  describeWithServers([...kinds], 'with an Idempotency-Key', () => {
    const desk = new PayDesk();
    let place: typeof embedded;
    beforeAll(async () => {
      compileDemo();
      place = await start();
      await desk.open(place.choice, invoices, { dropResponsesOf: ['lost'] });
    }, COMPILE_TIMEOUT_MS);
    afterAll(async () => {
      await desk.close();
      await place.stop();
    });

    const storm = (key: (turn: number) => string, id: string): Promise<PayResponse[]> =>
      Promise.all(
        Array.from({ length: REQUESTS }, (_request, turn) =>
          desk.pay(turn % 2 === 0 ? 0 : 1, { id, key: key(turn) }),
        ),
      );

    it('charges once for 50 parallel requests, and responds to the others with equal replays or 409', async () => {
      const responses = await storm(() => 'storm', 'storm');
      expect(responses.filter(({ status }) => status !== 201 && status !== 409)).toEqual([]);
      expect(desk.chargesOf('storm')).toHaveLength(1);
      const receipts = responses.filter(({ status }) => status === 201);
      expect(new Set(receipts.map(({ text }) => text)).size).toBe(1);
      expect(receipts.filter(({ replayed }) => !replayed)).toHaveLength(1);
      const later = await Promise.all(
        [0, 1].map((at) => desk.pay(at as 0 | 1, { id: 'storm', key: 'storm' })),
      );
      expect(later).toEqual([0, 1].map(() => ({ ...receipts[0], replayed: true })));
    });

    it('charges once when every client has a key of its own', async () => {
      const responses = await storm((turn) => `key ${turn}`, 'keys');
      expect(responses.filter(({ status }) => status !== 201 && status !== 409)).toEqual([]);
      expect(desk.chargesOf('keys')).toHaveLength(1);
      const late = await desk.payWithRetries(1, { id: 'keys', key: 'key 1' }, TIMEOUT_MS);
      expect(JSON.parse(late.text)).toMatchObject({ invoiceId: 'keys', amount: '12.50 EUR' });
    });

    it('charges once when the response of the gateway was lost and the client retries', async () => {
      const first = await desk.pay(0, { id: 'lost', key: 'lost' });
      expect([first.status, desk.chargesOf('lost').length]).toEqual([503, 1]);
      const second = await desk.payWithRetries(1, { id: 'lost', key: 'lost' }, TIMEOUT_MS);
      expect([second.status, second.replayed, desk.chargesOf('lost').length]).toEqual([201, false, 1]);
    });

    it('charges once when a process is killed between charge and save, and the other one gets the retry', async () => {
      await desk.dieAfterCharge({ id: 'killed', key: 'killed' });
      expect(desk.chargesOf('killed')).toHaveLength(1);
      const response = await desk.payWithRetries(1, { id: 'killed', key: 'killed' }, TIMEOUT_MS);
      expect([response.status, response.replayed, desk.chargesOf('killed').length]).toEqual([201, false, 1]);
      await desk.revive(0);
      await expect(desk.pay(0, { id: 'killed', key: 'killed' })).resolves.toEqual({
        ...response,
        replayed: true,
      });
    });

    it('rejects a key that was used for another invoice with 422, and no key with 400', async () => {
      await desk.pay(0, { id: 'first', key: 'reused' });
      const reused = await desk.pay(1, { id: 'second', key: 'reused' });
      const keyless = await desk.pay(1, { id: 'keyless' });
      expect([reused.status, keyless.status]).toEqual([422, 400]);
      expect(['first', 'second', 'keyless'].map((id) => desk.chargesOf(id).length)).toEqual([1, 0, 0]);
    });

    it('never gives one tenant the response of another, whatever their keys', async () => {
      const mine = await desk.pay(0, { id: 'mine', key: 'same' });
      const tenant = encodeURIComponent(OTHER_TENANT);
      const theirs = await desk.pay(1, { id: 'theirs', key: 'same', tenant });
      expect([mine, theirs].map(({ status, replayed }) => [status, replayed])).toEqual([
        [201, false],
        [201, false],
      ]);
      expect(theirs.text).toContain('theirs');
      const foreign = await desk.pay(1, { id: 'mine', key: 'same', tenant });
      const invalidTenant = await desk.pay(1, { id: 'mine', key: 'same', tenant: '%' });
      expect([foreign.status, invalidTenant.status]).toEqual([404, 401]);
    });
  });
});

describe('the same route without a record', () => {
  const desk = new PayDesk();
  beforeAll(async () => {
    compileDemo();
    await desk.open({ kind: 'embedded' }, invoices, { dropResponsesOf: ['lost'], unsafe: true });
  }, COMPILE_TIMEOUT_MS);
  afterAll(() => desk.close());

  it('charges twice when the response of the gateway was lost and the client retries', async () => {
    await desk.pay(0, { id: 'lost', key: 'lost' });
    await desk.pay(1, { id: 'lost', key: 'lost' });
    expect(desk.chargesOf('lost')).toHaveLength(2);
  });

  it('charges twice when a process is killed between charge and save, and the other one gets the retry', async () => {
    await desk.dieAfterCharge({ id: 'killed', key: 'killed' });
    await desk.pay(1, { id: 'killed', key: 'killed' });
    expect(desk.chargesOf('killed')).toHaveLength(2);
  });
});
