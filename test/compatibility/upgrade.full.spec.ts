// The last release's demo and the application of its guide follow docs/upgrading/index.md: a rolling deploy under load,
// and then a rollback. The books must have exactly what the clients were told.
import { once } from 'node:events';
import { createServer, type IncomingMessage } from 'node:http';
import type { AddressInfo } from 'node:net';
import { json } from 'node:stream/consumers';
import { setTimeout as pause } from 'node:timers/promises';

import { Client } from 'pg';

import { MockProvider } from '../../apps/demo-billing/src/provider/mock-provider.js';
import { eventually } from '../support/eventually.js';
import { Opened } from '../support/opened.js';
import { runCommand } from '../support/processes/command-line.js';
import { describeWithServers, startPostgres, startRedis } from '../support/servers/index.js';
import { buildsOf } from './applications.js';
import { Fleet, Load, Program, type Reply, type Visit } from './fleet.js';
import { DIRECTIONS } from './releases.js';

jest.setTimeout(600_000);

const NAMESPACE = 'shop-production';
const PRODUCTION = { NODE_ENV: 'production', LOCK_NAMESPACE: NAMESPACE };
const TICK_MS = 5_000;

const opened = new Opened();

async function startDatabase() {
  const { url } = opened.server(await startPostgres());
  const client = new Client(url);
  await client.connect();
  opened.atEnd(() => client.end());
  return { url, query: async (sql: string) => (await client.query(sql)).rows };
}

/** Starts the released application, and returns it with the page's steps. `store` has its locks and records. */
async function startReleased(application: 'demo' | 'guide', store: string, variables: NodeJS.ProcessEnv) {
  const { released, upgraded } = buildsOf(application);
  const fleet = opened.server(new Fleet(variables));
  await fleet.start(released);
  const command = (...args: string[]) => runCommand([...args, '--store', store, '--namespace', NAMESPACE]);

  async function upgradeAndRollBack(visit: Visit) {
    const load = new Load(fleet, visit);
    opened.atEnd(() => load.stop());

    const audit = new Program(upgraded, 'audit.ts', variables);
    await audit.exited;
    expect([audit.child.exitCode, audit.output]).toEqual([0, expect.stringContaining('Nothing to warn of')]);
    expect(await command('doctor')).toMatchObject({ code: 0 });
    const endings = await fleet.deploy(upgraded);
    expect(await command('calls', '--scan')).toMatchObject({ code: 0 });
    endings.push(...(await fleet.deploy(released)));

    expect(await load.stop()).toEqual([]);
    expect(new Set(endings)).toEqual(new Set(['SIGTERM']));
    expectReplays(load);
    expect(JSON.parse((await command('calls', '--scan', '--json')).said)).toMatchObject({ calls: [] });
    return load;
  }
  return { fleet, upgradeAndRollBack };
}

/** Each release has replayed the requests of the other. The state of a pending payment may have moved on since. */
function expectReplays({ repeated }: Load) {
  const resultOf = ({ body }: Reply) => ({ ...body, status: undefined, url: undefined });
  expect(repeated.map(({ again }) => resultOf(again))).toEqual(repeated.map(({ first }) => resultOf(first)));
  expect(repeated.map(({ first, again }) => [first.version, again.version])).toEqual(
    expect.arrayContaining([...DIRECTIONS]),
  );
}

function expectEachTickOnce(times: readonly string[]) {
  const ticks = times.map((time) => Date.parse(time)).sort((a, b) => a - b);
  expect(ticks.length).toBeGreaterThan(1);
  expect(ticks).toEqual(ticks.map((_, i) => ticks[0]! + i * TICK_MS));
}

describeWithServers(['redis', 'postgres'], "the last release's guide", () => {
  const STOCK = 1_000_000;

  it('sells each confirmed order once, and sends each report once', async () => {
    const database = await startDatabase();
    const redis = opened.server(await startRedis({ appendOnly: true }));
    const variables = { ...PRODUCTION, DATABASE_URL: database.url, REDIS_URL: redis.url };
    const { fleet, upgradeAndRollBack } = await startReleased('guide', redis.url, variables);
    await fleet.send({ path: '/products', body: { stock: STOCK } });

    const { confirmed } = await upgradeAndRollBack(async (id, send) => {
      await send({ path: '/products/1/orders', headers: { 'x-user': 'alice', 'idempotency-key': id } });
    });

    const left = confirmed.map(({ reply }) => Number(reply.body['left'])).sort((a, b) => b - a);
    expect(left).toEqual(confirmed.map((_, i) => STOCK - 1 - i));
    expect(await database.query('SELECT stock FROM product')).toEqual([{ stock: left.at(-1) }]);
    expectEachTickOnce(fleet.log.match(/(?<=Report of )\S+/g) ?? []);
  });
});

/** The demo's provider. It ignores idempotency keys, so each request that is sent twice shows in `sent`. */
async function startGateway(fleetOf: () => Fleet) {
  const sent: string[] = [];
  const provider = await MockProvider.start({ transferMs: 200 });
  opened.atEnd(() => provider.close());

  async function respondTo(request: IncomingMessage): Promise<[status: number, body: unknown]> {
    const { method, url: path = '' } = request;
    const body = method === 'POST' ? ((await json(request)) as { invoiceId?: string }) : undefined;
    if (path.startsWith('/webhooks/')) return [(await fleetOf().send({ path, body })).status || 502, {}];
    await pause(100); // so that SIGTERM meets payments that wait for their provider
    if (path.startsWith('/payments')) {
      const response = await fetch(provider.url + path, { method, body: JSON.stringify(body) });
      return [response.status, await response.json()];
    }
    sent.push(`${path} ${body?.invoiceId}`);
    return [201, { charge: { chargeId: `ch_${body?.invoiceId}` } }];
  }

  const server = createServer((request, response) => {
    respondTo(request).then(
      ([status, body]) => response.writeHead(status, { connection: 'close' }).end(JSON.stringify(body)),
      () => response.destroy(),
    );
  });
  await once(server.listen(0, '127.0.0.1'), 'listening');
  opened.atEnd(() => once(server.close(), 'close'));
  return { url: `http://127.0.0.1:${(server.address() as AddressInfo).port}`, sent, provider };
}

describeWithServers(['postgres'], "the last release's demo", () => {
  const OPENING_CENTS = 100_000_000;
  const LOGINS = { 'x-tenant': 'north', authorization: `Basic ${btoa('operator:secret')}` };

  /** A customer pays one invoice by card, gets a refund, and pays another in a checkout. The operator moves money. */
  function visitOf(fleet: Fleet, provider: MockProvider): Visit {
    return async (id, send) => {
      const headers = { ...LOGINS, 'idempotency-key': id };
      const invoice = { customer: 'Ann', amount: '10.00', currency: 'EUR', dueDate: '2027-01-31' };
      for (const invoiceId of [id, `${id}-hosted`])
        await fleet.sendWithRetries({ path: '/invoices', headers, body: { id: invoiceId, ...invoice } });

      if (await send({ path: `/invoices/${id}/pay`, headers }))
        await send({ path: `/invoices/${id}/refunds`, headers, body: { amount: '3.00' } });
      const checkout = await send({ path: `/invoices/${id}-hosted/checkouts`, headers });
      const hosted = provider.payments.find(({ reference }) => reference === checkout?.body['id']);
      if (hosted) provider.finish(hosted, 'paid');

      await send({ path: '/transfers', headers, body: { from: 'operations', to: 'rent', amount: '1.00' } });
      const payout = { from: 'operations', iban: 'DE89370400440532013000', amount: '0.07' };
      await send({ path: '/payouts', headers, body: payout });
    };
  }

  it('books each confirmed payment, refund, checkout, transfer and payout once', async () => {
    const database = await startDatabase();
    const gateway = await startGateway(() => fleet);
    const { fleet, upgradeAndRollBack } = await startReleased('demo', database.url, {
      ...PRODUCTION,
      DATABASE_URL: database.url,
      GATEWAY_URL: gateway.url,
      PUBLIC_URL: gateway.url,
      OPERATOR_PASSWORD: 'secret',
      PORT: '0',
      REPORT_CRON: '*/5 * * * * *',
      // They leave room for a busy machine.
      GATEWAY_TIMEOUT_MS: '30000',
      SHUTDOWN_GRACE_MS: '60000',
    });
    await database.query(`INSERT INTO demo_billing_account (id, cents, version)
      VALUES ('operations', ${OPENING_CENTS}, 1), ('rent', 0, 1)`);

    const load = await upgradeAndRollBack(visitOf(fleet, gateway.provider));

    const told = (route: RegExp, field: string) =>
      load
        .confirmedAt(route)
        .map(({ reply }) => String(reply.body[field]))
        .sort();
    const idsIn = async (source: string) =>
      (await database.query(`SELECT id FROM demo_billing_${source}`)).map(({ id }) => String(id)).sort();
    const [paid, refunded] = [told(/pay$/, 'invoiceId'), told(/refunds$/, 'invoiceId')];
    const [checkouts, payouts] = [told(/checkouts$/, 'id'), told(/payouts$/, 'id')];
    const transfers = load.confirmedAt(/transfers$/).length;

    // The poller books the payments whose webhook was lost.
    await eventually(async () => {
      expect(await idsIn("checkout WHERE status = 'SUCCEEDED'")).toEqual(checkouts);
      expect(await idsIn("payout WHERE status = 'SUCCEEDED'")).toEqual(payouts);
    });
    expect(gateway.provider.payments.map(({ reference }) => reference).sort()).toEqual(
      [...checkouts, ...payouts].sort(),
    );
    expect(gateway.sent.sort()).toEqual([
      ...paid.map((id) => `/charges ${id}`),
      ...refunded.map((id) => `/refunds ${id}`),
    ]);
    expect(fleet.log.match(/(?<=Mailed the receipt of .* for )\S+/g)?.sort()).toEqual(paid);

    expect(await idsIn("invoice WHERE status = 'SETTLED'")).toEqual(
      [...paid, ...told(/checkouts$/, 'subjectId')].sort(),
    );
    expect(await idsIn(`invoice WHERE "refundedMinor" = '300'`)).toEqual(refunded);
    expect(
      await idsIn(`invoice WHERE status NOT IN ('READY', 'SETTLED')
        OR "refundedMinor" NOT IN ('0', '300') OR "refundPendingMinor" <> '0'`),
    ).toEqual([]);
    expect(await database.query('SELECT id, cents FROM demo_billing_account ORDER BY id')).toEqual([
      { id: 'operations', cents: OPENING_CENTS - 100 * transfers - 7 * payouts.length },
      { id: 'rent', cents: 100 * transfers },
    ]);

    const reports = await database.query('SELECT night, version FROM demo_billing_report');
    expect(reports.filter(({ version }) => version !== 1)).toEqual([]);
    expectEachTickOnce(reports.map(({ night }) => String(night)));
  });
});
