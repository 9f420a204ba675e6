// A replica of the billing application is killed during a payment at a provider without idempotency keys. The person on
// call starts from the text of the alarm, and the invoice is booked once or released.
import { exec, spawn, type ChildProcess } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

import type { Browser } from 'playwright-core';

import { buildApplication, REPOSITORY } from '../../scripts/prepare.mjs';
import { databases } from '../support/databases.js';
import { eventually, until } from '../support/eventually.js';
import { Opened } from '../support/opened.js';
import { startBrowser } from '../support/servers/browser.js';
import { describeWithServers, startRedis } from '../support/servers/index.js';
import { COMPILE_TIMEOUT_MS } from './demo-run.js';

const TENANT = 'Gulf Trading Co.';
const SLOW_MS = 240_000;

class Replica {
  log = '';
  readonly #process: ChildProcess;
  readonly #closed: Promise<unknown>;

  constructor(settings: Record<string, string>) {
    const env = {
      ...{ PORT: '0', NO_COLOR: '1', RECORD_LEASE_MS: '3000', LOCK_TTL_MS: '3000' },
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

  /** The line that the person on call gets. */
  alarm(invoice: string): Promise<string> {
    return this.logs(new RegExp(`(.*\\[CALL_UNFINISHED\\] "payout:${invoice}".*)`));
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

/** Each has the settings of the application, and a function that removes its data. */
const SETUPS = {
  'its default SQLite files': async () => {
    const folder = mkdtempSync(join(tmpdir(), 'on-call-'));
    const settings = { DATABASE_URL: `sqlite:${join(folder, 'billing.db')}` };
    return { settings, stop: () => rmSync(folder, { recursive: true }) };
  },
  'PostgreSQL, with locks on Redis': async () => {
    const [database, redis] = await Promise.all([databases.postgres.start(), startRedis()]);
    const settings = { DATABASE_URL: database.place, LOCK_STORE: redis.url };
    return { settings, stop: () => Promise.all([database.stop(), redis.stop()]) };
  },
};

for (const [name, start] of Object.entries(SETUPS)) {
  describeWithServers(
    ['postgres', 'redis', 'chromium'],
    `payments whose replica was killed, on ${name}`,
    () => {
      const INVOICES = {
        page: ['GTC/2025/0003', 'GTC/2025/0015'],
        shell: ['GTC/2025/0009', 'GTC/2025/0021'],
      } as const;
      let place: Awaited<ReturnType<typeof start>>;
      let survivor: Replica;
      let victim: Replica;
      /** By invoice, as the provider's statement shows them. */
      const charges = new Map<string, string>();

      beforeAll(async () => {
        place = await start();
        survivor = new Replica({ ...place.settings, SANDBOX_DELAY_MS: '0' });
        expect((await survivor.request('GTC/2025/0027', '/pay')).code).toBe(201); // It shows what a charge returns.
        victim = new Replica(place.settings);
        for (const invoice of Object.values(INVOICES).flat()) {
          victim.request(invoice, '/pay').catch(() => undefined);
          charges.set(
            invoice,
            await victim.logs(new RegExp(`Charged .* for ${invoice}, .*: (\\{"chargeId":"\\w+"\\})`)),
          );
        }
        await victim.kill();
      }, SLOW_MS);

      afterAll(async () => {
        await Promise.all([survivor?.kill(), victim?.kill()]);
        await place?.stop();
      });

      /** Runs the command in a line of text, as a shell in the clone does. `npx` would only look up the same file. */
      function shell(line: string): Promise<{ code: number; said: string }> {
        const command = `"${process.execPath}" dist/cli.js ${/npx nestjs-distributed-lock (.*)/.exec(line)![1]}`;
        return new Promise((resolve) =>
          exec(command, { cwd: REPOSITORY, env: { ...place.settings } }, (error, out, err) =>
            resolve({ code: error?.code ?? 0, said: out + err }),
          ),
        );
      }

      /** The log has one line for each state, and the gateway gets no second request. */
      async function expectEnd(invoice: string, row: object): Promise<void> {
        const codes = () =>
          [...survivor.log.matchAll(new RegExp(`\\[([A-Z_]+)\\] [^"\\n]*"payout:${invoice}"`, 'g'))]
            .map(([, code]) => code)
            .sort();
        await eventually(
          () =>
            expect(codes()).toEqual(['CALL_FINISHED', 'CALL_SETTLED', 'CALL_TAKEN_OVER', 'CALL_UNFINISHED']),
          SLOW_MS / 4,
        );
        expect((await survivor.request(invoice)).body).toMatchObject(row);
        expect(survivor.log).not.toMatch(new RegExp(`Charged .* for ${invoice},`));
      }

      async function expectBookedOnce(invoice: string): Promise<void> {
        await expectEnd(invoice, { status: 'SETTLED', ...JSON.parse(charges.get(invoice)!) });
        expect((await survivor.request(invoice, '/pay')).code).toBe(201);
        expect(survivor.log.match(new RegExp(`Mailed the receipt.*${invoice}`, 'g'))).toHaveLength(1);
      }

      async function expectReleased(invoice: string): Promise<void> {
        await expectEnd(invoice, { status: 'DECLINED' });
        expect((await survivor.request(invoice, '/pay')).code).toBe(201);
      }

      it(
        'are booked and released on the command line',
        async () => {
          const [paid, declined] = INVOICES.shell;
          const follow = async (invoice: string, condition: string, result = '') => {
            const { said } = await shell(await survivor.alarm(invoice));
            const line = said.split(condition)[1]!.replace("--reason ''", "--reason 'On the statement'");
            return shell(line.replace('{"chargeId":…}', result));
          };
          await survivor.alarm(paid);
          expect((await shell(await survivor.logs(/To list unfinished payments: (.*)/))).said).toMatch(
            /payout:GTC\/2025\/0009 +GTC\/2025\/0009 +\S+ +charge +needs an operator/,
          );
          expect(await follow(paid, 'If the step has happened', '{"id":"ch_1"}')).toEqual({
            code: 1,
            said: expect.stringContaining('this result lacks chargeId'),
          });
          expect(await follow(paid, 'If the step has happened', charges.get(paid))).toEqual({
            code: 0,
            said: 'The step "charge" counts as done. A replica continues the call within a few seconds.\n',
          });
          expect(await follow(declined, 'If the step was refused')).toMatchObject({ code: 0 });
          await expectBookedOnce(paid);
          await expectReleased(declined);
        },
        SLOW_MS,
      );

      it(
        'are booked and released in the dashboard',
        async () => {
          const [paid, declined] = INVOICES.page;
          browser ??= await startBrowser();
          const page = await browser.newPage({
            httpCredentials: { username: 'operator', password: 'secret' },
          });
          page.setDefaultTimeout(SLOW_MS / 4);
          const errors: unknown[] = [];
          page.on('pageerror', (error) => errors.push(error));
          await page.goto(`${await survivor.url}/locks`);
          const press = (name: string) => page.getByRole('button', { name }).click();
          const open = async (invoice: string, action: string) => {
            await page.locator('#find').fill(await survivor.alarm(invoice));
            await page.locator('#find').dispatchEvent('paste');
            await page.locator('#detail-key').getByText(`payout:${invoice}`).waitFor();
            await press(action);
            await page.getByLabel('Reason').fill('On the statement');
          };

          await open(paid, 'The step happened…');
          expect(await page.getByLabel('as JSON').getAttribute('placeholder')).toBe('{"chargeId":…}');
          for (const [result, problem] of [
            ['ch_1', 'not valid JSON'],
            ['{"id":"ch_1"}', 'lacks chargeId'],
          ] as const) {
            await page.getByLabel('as JSON').fill(result);
            await press('Confirm');
            await page.getByRole('alert').getByText(problem).waitFor();
          }
          await page.getByLabel('as JSON').fill(charges.get(paid)!);
          await press('Confirm');
          await expectBookedOnce(paid);
          await page.locator('#detail').getByText('counts as done: On the statement').waitFor();
          expect(await page.content()).not.toContain(JSON.parse(charges.get(paid)!).chargeId);

          await open(declined, 'The step was refused…');
          await press('Confirm');
          await expectReleased(declined);
          await eventually(
            async () => expect(await page.locator('#verdict').textContent()).toMatch(/^Nothing is stuck\./),
            SLOW_MS / 4,
          );
          expect(errors).toEqual([]);
          await page.close();
        },
        SLOW_MS,
      );
    },
  );
}

describeWithServers(['chromium'], 'a payment whose replica was killed before any charge had returned', () => {
  const opened = new Opened();

  it(
    'is not booked with a result of the wrong shape, and the operator can correct that',
    async () => {
      const invoice = 'GTC/2025/0003';
      const { settings, stop } = await SETUPS['its default SQLite files']();
      opened.atEnd(async () => stop());
      const victim = new Replica(settings);
      opened.atEnd(() => victim.kill());
      victim.request(invoice, '/pay').catch(() => undefined);
      const chargeId = await victim.logs(/Charged .*"chargeId":"(\w+)"/);
      await victim.kill();
      const next = new Replica({ ...settings, SANDBOX_DELAY_MS: '0' });
      opened.atEnd(() => next.kill());

      browser ??= await startBrowser();
      const page = await browser.newPage({ httpCredentials: { username: 'operator', password: 'secret' } });
      opened.atEnd(() => page.close());
      page.setDefaultTimeout(SLOW_MS / 4);
      await page.goto(`${await next.url}/locks`);
      await page.locator('#find').fill(await next.alarm(invoice));
      await page.locator('#find').dispatchEvent('paste');
      const press = (name: string) => page.getByRole('button', { name }).click();
      const enter = async (result: string) => {
        await press('The step happened…');
        await page.getByLabel('Reason').fill('On the statement');
        await page.getByLabel('as JSON').fill(result);
        await press('Confirm');
      };

      await enter(`"${chargeId}"`);
      await next.logs(/must look like|Mailed the receipt/);
      expect((await next.request(invoice)).body).toMatchObject({ status: 'CHARGING' });
      await page.locator('#detail').getByText('must look like {"chargeId"').waitFor();

      await enter(JSON.stringify({ chargeId }));
      await page.getByLabel('I am sure').check(); // It replaces the stored result.
      await press('Confirm');
      await next.logs(/CALL_FINISHED/);
      expect((await next.request(invoice)).body).toMatchObject({ status: 'SETTLED', chargeId });
      expect(next.log.match(/Mailed the receipt|Charged /g)).toEqual(['Mailed the receipt']);
    },
    SLOW_MS,
  );
});

describeWithServers(['chromium'], "the README's reminder, whose replica was killed", () => {
  const opened = new Opened();

  it(
    'stops, is ended with a result in the dashboard, and is not mailed again. The dashboard also controls a job',
    async () => {
      const invoice = 'GTC/2025/0003';
      const { settings, stop } = await SETUPS['its default SQLite files']();
      opened.atEnd(async () => stop());
      const victim = new Replica(settings);
      opened.atEnd(() => victim.kill());
      victim.request(invoice, '/reminders').catch(() => undefined);
      await victim.logs(/Mailed a reminder/);
      await victim.kill();
      const next = new Replica({ ...settings, SANDBOX_DELAY_MS: '0' });
      opened.atEnd(() => next.kill());
      // The replica may boot before the victim's lease has ended.
      let code: string | undefined;
      await until('the lease has ended', async () => {
        ({ code } = (await next.request(invoice, '/reminders')).body);
        return code !== 'IDEMPOTENCY_IN_PROGRESS';
      });
      expect(code).toBe('IDEMPOTENCY_OUTCOME_UNKNOWN');

      browser ??= await startBrowser();
      const page = await browser.newPage({ httpCredentials: { username: 'operator', password: 'secret' } });
      opened.atEnd(() => page.close());
      page.setDefaultTimeout(SLOW_MS / 4);
      await page.goto(`${await next.url}/locks`);
      const press = (name: string) => page.getByRole('button', { name }).click();
      const confirm = async (name: string) => {
        await page.getByLabel('Reason').fill('As in the README');
        await press(name);
      };

      await press('Pause nightly report');
      await confirm('Pause the job');
      await press('Resume nightly report');
      await press('Resume the job');
      await page.locator('#note').getByText('nightly report is resumed').waitFor();
      await press('Run now: nightly report');
      await confirm('Run the job');
      await page.getByLabel('I accept').check();
      await press('Run the job');
      await page.locator('#note').getByText('nightly report is done').waitFor();

      await page.locator('#find').fill(await next.logs(/(.*\[CALL_STOPPED\].*)/));
      await page.locator('#find').dispatchEvent('paste');
      await press('End with a result…');
      await page.getByLabel('as JSON').fill('{"mailed":true}');
      await confirm('Confirm');
      await page.locator('#detail').getByText('counts as done: As in the README').waitFor();
      expect(await next.request(invoice, '/reminders')).toEqual({ code: 201, body: { mailed: true } });
      expect(next.log).not.toContain('Mailed a reminder');
    },
    SLOW_MS,
  );
});

describe('a hanging payment whose lock is released by force', () => {
  const opened = new Opened();

  it(
    'logs its stale write when it wakes up',
    async () => {
      const { settings, stop } = await SETUPS['its default SQLite files']();
      opened.atEnd(async () => stop());
      const replica = new Replica({ ...settings, GATEWAY_HAS_KEYS: 'true', SANDBOX_DELAY_MS: '6000' });
      opened.atEnd(() => replica.kill());
      replica.request('GTC/2025/0003', '/pay').catch(() => undefined);
      await replica.logs(/Charged/);
      const [url, id] = [`${await replica.url}/locks`, 'invoice:GTC%2F2025%2F0003'];
      const headers = {
        authorization: `Basic ${btoa('operator:secret')}`,
        'content-type': 'application/json',
      };
      const { holder } = await (await fetch(`${url}/lock?id=${encodeURIComponent(id)}`, { headers })).json();
      const body = JSON.stringify({ id, token: holder.token, reason: 'It hangs' });
      expect(await (await fetch(`${url}/release`, { method: 'POST', headers, body })).json()).toMatchObject({
        released: true,
      });
      await replica.logs(/\[STALE_WRITE_REJECTED\] Lock "invoice:GTC\/2025\/0003"/);
    },
    SLOW_MS,
  );
});
