// A replica of the billing application is killed during a payment at a provider without idempotency keys. The person on
// call finds the payment and settles it, and the invoice is booked once.
import { spawn, type ChildProcess } from 'node:child_process';
import { once } from 'node:events';
import { join } from 'node:path';

import type { Browser } from 'playwright-core';

import { buildApplication, REPOSITORY } from '../../scripts/prepare.mjs';
import { databases, type TestDatabase } from '../support/databases.js';
import { eventually } from '../support/eventually.js';
import { runProgram } from '../support/processes/command-line.js';
import { startBrowser } from '../support/servers/browser.js';
import { describeWithServers, startRedis, type RedisServer } from '../support/servers/index.js';
import { COMPILE_TIMEOUT_MS } from './demo-run.js';

const TENANT = 'Gulf Trading Co.';
const SLOW_MS = 240_000;

class Replica {
  log = '';
  readonly #process: ChildProcess;
  readonly #closed: Promise<unknown>;

  constructor(settings: Record<string, string>) {
    const env = {
      ...{ PORT: '0', NO_COLOR: '1', RUN_JOBS: 'false', RECORD_LEASE_MS: '3000', LOCK_TTL_MS: '3000' },
      ...{ GATEWAY_HAS_KEYS: 'false', SANDBOX_DELAY_MS: String(SLOW_MS), OPERATOR_PASSWORD: 'secret' },
      SAMPLE_INVOICES: join(REPOSITORY, 'apps/demo-billing/data/invoices.csv'),
      ...settings,
    };
    this.#process = spawn(process.execPath, [join(REPOSITORY, 'dist/apps/demo-billing/main.js')], { env });
    for (const stream of [this.#process.stdout, this.#process.stderr])
      stream?.on('data', (chunk) => (this.log += String(chunk)));
    this.#closed = once(this.#process, 'close');
  }

  /** Resolves with the first group. */
  logs(pattern: RegExp): Promise<string> {
    return eventually(() => {
      expect(this.log).toMatch(pattern);
      return pattern.exec(this.log)?.[1] ?? '';
    }, SLOW_MS / 2);
  }

  get url(): Promise<string> {
    return this.logs(/Swagger is at (\S+)\/api/);
  }

  async request(invoice: string, action = '') {
    const headers = { 'X-Tenant': TENANT, 'Idempotency-Key': invoice };
    const path = `/invoices/${encodeURIComponent(invoice)}${action}`;
    const response = await fetch((await this.url) + path, { headers, method: action ? 'POST' : 'GET' });
    return { code: response.status, body: await response.json() };
  }

  async kill(): Promise<void> {
    this.#process.kill('SIGKILL');
    await this.#closed;
  }
}

let browser: Browser;
beforeAll(() => buildApplication(), 2 * COMPILE_TIMEOUT_MS);
afterAll(() => browser?.close());

for (const store of ['Redis', 'PostgreSQL']) {
  describeWithServers(
    ['postgres', 'redis', 'chromium'],
    `a payment whose replica was killed, on ${store}`,
    () => {
      let database: TestDatabase;
      let redis: RedisServer | undefined;
      let settings: Record<string, string>;
      let survivor: Replica;
      let victim: Replica | undefined;

      beforeAll(async () => {
        database = await databases.postgres.start();
        redis = store === 'Redis' ? await startRedis() : undefined;
        const url = redis?.url ?? database.place;
        settings = { DATABASE_URL: database.place, LOCK_STORE: url, RECORD_STORE: url };
        survivor = new Replica(settings);
        await survivor.url;
      }, SLOW_MS);

      afterAll(async () => {
        await Promise.all([survivor?.kill(), victim?.kill()]);
        await Promise.all([database?.stop(), redis?.stop()]);
      });

      /** Returns the charge as the provider's statement shows it. */
      async function killDuringPayment(invoice: string): Promise<string> {
        victim = new Replica(settings);
        const payment = victim.request(invoice, '/pay').catch(() => undefined);
        const charge = await victim.logs(/Charged .*: (\{"chargeId":"\w+"\})/);
        await victim.kill();
        await payment;
        expect((await survivor.request(invoice)).body.status).not.toBe('SETTLED');
        return charge;
      }

      async function expectBookedOnce(invoice: string, charge: string): Promise<void> {
        const receipts = () =>
          survivor.log
            .split('\n')
            .filter((line) => line.includes('Mailed the receipt') && line.includes(invoice));
        await eventually(() => expect(receipts()).toHaveLength(1));
        expect((await survivor.request(invoice)).body).toMatchObject({
          status: 'SETTLED',
          ...JSON.parse(charge),
        });
        expect((await survivor.request(invoice, '/pay')).code).toBe(201);
        expect(receipts()).toHaveLength(1);
        expect(survivor.log).not.toContain('Charged');
      }

      it(
        'is found and settled in the dashboard',
        async () => {
          browser ??= await startBrowser();
          const page = await browser.newPage({
            httpCredentials: { username: 'operator', password: 'secret' },
          });
          page.setDefaultTimeout(SLOW_MS / 4);
          const errors: unknown[] = [];
          page.on('pageerror', (error) => errors.push(error));
          await page.goto(`${await survivor.url}/locks`);
          await page.getByRole('heading', { name: 'Nothing is stuck.' }).waitFor();

          const charge = await killDuringPayment('GTC/2025/0003');
          await page.getByRole('heading', { name: '1 call is unfinished.' }).waitFor();
          await page.locator('#calls').getByText('needs an operator').waitFor();
          await page.getByRole('link', { name: 'What can I do?' }).click();
          await page.locator('#detail').getByText('charge: unknown').waitFor();
          expect(await page.locator('#detail-key').innerText()).toBe('payout:GTC/2025/0003');

          await page.getByRole('button', { name: 'The step happened…' }).click();
          await page.getByLabel('as JSON').fill(charge.slice(1));
          await page.getByLabel('Reason').fill('On the statement');
          await page.getByRole('button', { name: 'Confirm' }).click();
          await page.getByRole('alert').getByText('not valid JSON').waitFor();
          await page.getByLabel('as JSON').fill(charge);
          await page.getByRole('button', { name: 'Confirm' }).click();

          await expectBookedOnce('GTC/2025/0003', charge);
          await page.getByRole('heading', { name: 'Nothing is stuck.' }).waitFor();
          await page.locator('#detail').getByText('counts as done: On the statement').waitFor();
          expect(await page.content()).not.toContain(JSON.parse(charge).chargeId);
          expect(survivor.log).toMatch(/\[CALL_SETTLED\].*On the statement/);
          expect(survivor.log).toContain('[CALL_TAKEN_OVER]');
          expect(errors).toEqual([]);
          await page.close();
        },
        SLOW_MS,
      );

      it(
        'is found and settled on the command line',
        async () => {
          const invoice = 'GTC/2025/0009';
          const cli = (...args: string[]) =>
            runProgram([...args, '--namespace', 'billing'], settings['LOCK_STORE']);
          const charge = await killDuringPayment(invoice);
          await eventually(
            async () =>
              expect((await cli('calls')).said).toMatch(
                /payout:GTC\/2025\/0009 +\S+ +charge +needs an operator/,
              ),
            SLOW_MS / 2,
          );

          const [, revision = ''] =
            /Revision +(\w+)/.exec((await cli('show', `payout:${invoice}`)).said) ?? [];
          const settle = () =>
            cli(
              'resolve-step',
              `payout:${invoice}`,
              '--step',
              'charge',
              '--result',
              charge,
              '--revision',
              revision,
              '--reason',
              'On the statement',
            );
          expect(await settle()).toEqual({
            code: 0,
            said: 'The step "charge" counts as done. A replica continues the call within a few seconds.\n',
            complained: '',
          });
          await expectBookedOnce(invoice, charge);
          expect(await settle()).toMatchObject({ code: 1, said: expect.stringContaining('has moved on') });
        },
        SLOW_MS,
      );
    },
  );
}
