// Seeded customers top up their wallets through a bare `@Idempotent()`, with equal amounts, duplicates, declines, timeouts
// of the provider and killed replicas. The provider knows no idempotency keys.
import { once } from 'node:events';
import { mkdtempSync, readFileSync, writeFileSync } from 'node:fs';
import { rm } from 'node:fs/promises';
import { createServer, type IncomingMessage, type ServerResponse } from 'node:http';
import type { AddressInfo } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { text } from 'node:stream/consumers';

import { fingerprintOf } from 'nestjs-distributed-lock';

import { Replica } from '../../../compatibility/releases.js';
import { until } from '../../../support/eventually.js';
import { Opened } from '../../../support/opened.js';
import { seededRandom } from '../../../support/seed.js';
import { describeWithServers, startRedis } from '../../../support/servers/index.js';
import type { Commands, Kill, Script } from './top-up-process.js';

const CUSTOMERS = 24;
const TOP_UPS_EACH = 6;
const AMOUNTS = [10, 20, 50, 100];
const KILLS: Kill[] = ['before the charge', 'after the charge', 'after the credit'];
/** What the provider does with a top-up's first request. It accepts each later one. */
const FAULTS = ['none', 'none', 'none', 'none', 'none', 'decline', 'decline', 'timeout', 'gateway'] as const;

interface TopUp extends Script {
  readonly customer: string;
  readonly cents: number;
  readonly hasKey: boolean;
  readonly copies: number;
  readonly fault: (typeof FAULTS)[number];
  readonly statuses: (number | 'no response')[];
  requests: number;
  charges: number;
}

function plan(): TopUp[] {
  const random = seededRandom('top-ups');
  const pick = <T>(list: readonly T[]) => list[Math.floor(random() * list.length)]!;
  return Array.from({ length: CUSTOMERS * TOP_UPS_EACH }, (_, topUp) => {
    // Each kill has an amount of its own, so that no earlier record keeps it from running.
    const kill = topUp % 50 === 25 ? KILLS[Math.floor(topUp / 50)] : undefined;
    const usual = { cents: pick(AMOUNTS), copies: pick([1, 1, 2, 3]), fault: pick(FAULTS) };
    return {
      ...{ topUp, kill, customer: `customer-${topUp % CUSTOMERS}`, hasKey: random() < 0.5 },
      ...(kill ? { cents: 1_000 + topUp, copies: 1, fault: 'none' } : usual),
      ...{ statuses: [], requests: 0, charges: 0 },
    };
  });
}

describeWithServers(['redis'], 'top-ups with a bare @Idempotent()', () => {
  const opened = new Opened();

  async function startProvider(topUps: TopUp[]): Promise<string> {
    async function charge(request: IncomingMessage, response: ServerResponse) {
      const topUp = topUps[Number(await text(request).catch(() => NaN))];
      if (!topUp) return;
      const fault = (topUp.requests += 1) === 1 ? topUp.fault : 'none';
      if (fault !== 'decline') topUp.charges += 1;
      if (fault !== 'timeout') response.writeHead({ none: 201, decline: 402, gateway: 504 }[fault]).end();
    }
    const server = createServer((request, response) => void charge(request, response));
    await once(server.listen(0, '127.0.0.1'), 'listening');
    opened.atEnd(() => (server.closeAllConnections(), once(server.close(), 'close')));
    return `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  }

  it('credit each confirmed one once, and list each charge without a credit', async () => {
    const topUps = plan();
    const folder = mkdtempSync(join(tmpdir(), 'top-ups-'));
    opened.atEnd(() => rm(folder, { recursive: true }));
    const ledger = join(folder, 'ledger');
    writeFileSync(ledger, '');
    const places = {
      store: opened.server(await startRedis()).url,
      provider: await startProvider(topUps),
      ledger,
    };
    // The first replica survives, and each other one has one kill.
    const replicas = [undefined, ...KILLS].map(
      () => new Replica<Commands>('present', 'test/guarantees/idempotency/payments/top-up-process.ts'),
    );
    opened.atEnd(() => Promise.all(replicas.map((one) => one.kill())));
    const urls = await Promise.all(replicas.map((one) => one.do('start', places)));

    async function send(topUp: TopUp, replica: number, kill?: Kill) {
      const headers = {
        'content-type': 'application/json',
        'x-login': topUp.customer,
        'x-script': JSON.stringify({ topUp: topUp.topUp, kill }),
        ...(topUp.hasKey && { 'idempotency-key': `key-${topUp.topUp}` }),
      };
      const body = JSON.stringify({ wallet: topUp.customer, cents: topUp.cents });
      const response = await fetch(`${urls[replica]}/top-ups`, { method: 'POST', headers, body }).catch(
        () => undefined,
      );
      topUp.statuses.push(response?.status ?? 'no response');
      await response?.body?.cancel();
    }

    /** A customer clicks, perhaps several times, and tries once more unless that has succeeded. */
    async function serve(customer: number) {
      for (const topUp of topUps.filter((one) => one.topUp % CUSTOMERS === customer)) {
        const { kill, copies, statuses } = topUp;
        if (kill) await send(topUp, 1 + KILLS.indexOf(kill), kill);
        else
          await Promise.all(
            Array.from({ length: copies }, (_, copy) =>
              send(topUp, (topUp.topUp + customer + copy) % urls.length),
            ),
          );
        if (!statuses.includes(201)) await send(topUp, 0);
      }
    }
    await Promise.all(Array.from({ length: CUSTOMERS }, (_, customer) => serve(customer)));

    const credited = readFileSync(ledger, 'utf8').split('\n');
    const creditsOf = ({ topUp }: TopUp) => credited.filter((line) => line === `${topUp}`).length;
    const confirmed = topUps.filter(({ statuses }) => statuses.includes(201));
    expect(confirmed.filter((one) => creditsOf(one) !== 1)).toEqual([]);
    expect(topUps.filter((one) => one.charges > 1 || creditsOf(one) > one.charges)).toEqual([]);

    const uncredited = topUps.filter((one) => one.charges > creditsOf(one));
    const calls = uncredited.map(({ customer, cents }) => `${customer} ${fingerprintOf([customer, cents])}`);
    expect(new Set(calls).size).toBe(calls.length);
    await until('each charge without a credit is listed', async () => {
      const listed = await replicas[0]!.do('listed');
      return calls.every((call) => listed.includes(call));
    });

    // The run has met what it is about.
    const statuses = new Set(topUps.flatMap((one) => one.statuses));
    expect([...statuses]).toEqual(expect.arrayContaining([201, 402, 422, 503, 'no response']));
    expect(uncredited.map(({ fault, kill }) => kill ?? fault)).toEqual(
      expect.arrayContaining(['timeout', 'gateway', 'after the charge']),
    );
  });
});
