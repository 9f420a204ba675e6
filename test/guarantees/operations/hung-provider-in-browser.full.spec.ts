// A provider hangs for 200 payments. The operator gets from one log line to all of them, and settles them in one step.

import { once } from 'node:events';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';

import { Body, Controller, Module, Param, Post } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { Cron, ScheduleModule } from '@nestjs/schedule';
import {
  type Attempt,
  CurrentAttempt,
  DistributedLockModule,
  IdempotencyLeaseLostError,
  IdempotencyService,
  Idempotent,
  Locked,
  LockService,
} from 'nestjs-distributed-lock';
import { LockDashboardModule } from 'nestjs-distributed-lock/dashboard';
import { createLockTables } from 'nestjs-distributed-lock/typeorm';
import type { Browser, Page } from 'playwright-core';

import { deferred } from '../../support/deferred.js';
import { eventually } from '../../support/eventually.js';
import { Opened } from '../../support/opened.js';
import { runSuggested } from '../../support/processes/command-line.js';
import { startBrowser } from '../../support/servers/browser.js';
import { describeWithServers } from '../../support/servers/index.js';
import { databaseAt } from '../../support/store-places.js';
import { describeOn, type RecordPlace } from '../../support/stores.js';

const SLOW_MS = 240_000;
const WAIT_MS = 30_000;
const MARKUP = '<img src=x onerror=alert(1)>';
const SECRETS = /tok_card|secret-path|ch_result/;

describeWithServers(['chromium'], 'An incident', () => {
  let browser: Browser;
  beforeAll(async () => void (browser = await startBrowser()), SLOW_MS);
  afterAll(() => browser?.close());

  describeOn(['redis', 'postgres', 'mariadb'], 'with records', (start) => {
    const opened = new Opened();
    let place: RecordPlace;
    let page: Page;
    let log: string[];
    let errors: unknown[];
    let tests = 0;

    beforeAll(async () => {
      place = await start();
      if (!place.place!.startsWith('redis:')) await createLockTables(databaseAt(place.place!));
    }, SLOW_MS);
    beforeEach(() => void ([log, errors, tests] = [[], [], tests + 1]));
    afterEach(() => expect(errors).toEqual([]));
    afterAll(() => place.stop());

    async function boot(parts: Parameters<typeof Module>[0]) {
      const url = place.place!;
      const store = url.startsWith('redis:') ? { url, requirePersistence: false } : url;
      @Module({
        ...parts,
        imports: [
          ScheduleModule.forRoot(),
          DistributedLockModule.forRoot({ store, namespace: `shop${tests}`, shutdownGraceMs: 0 }),
          LockDashboardModule.forRoot({ guards: [{ canActivate: () => true }], allowRelease: true }),
        ],
      })
      class App {}
      const note = (line: unknown) => log.push(String(line));
      const app = await NestFactory.create(App, { logger: { log: note, warn: note, error: note } });
      opened.atEnd(() => app.close());
      return app.listen(0, '127.0.0.1').then(() => app);
    }

    async function open(url: string) {
      page = await browser.newPage({ locale: 'en-GB' });
      opened.atEnd(() => page.close());
      page.setDefaultTimeout(WAIT_MS);
      page.on('pageerror', (error) => errors.push(error));
      await page.goto(`${url}/locks`);
    }

    const logged = (code: string) => log.filter((line) => line.includes(`[${code}]`));
    const shows = (selector: string, text: RegExp) =>
      eventually(async () => expect(await page.locator(selector).innerText()).toMatch(text), WAIT_MS);
    const press = (name: string) => page.getByRole('button', { name }).click();
    const paste = async (line: string) => {
      await page.locator('#find').fill(line);
      await page.locator('#find').dispatchEvent('paste');
    };

    /** An application whose provider never responds, until `provider.isUp` is set. */
    async function bootShop() {
      const provider = { isUp: false, charges: 0 };
      const hanging = new Map<string, AbortController>();
      const server = createServer((request, response) => {
        if (provider.isUp) response.end(`ch_result_${(provider.charges += 1)}`);
        else hanging.get(request.url!)!.abort(new Error(MARKUP));
      });
      await once(server.listen(0, '127.0.0.1'), 'listening');
      opened.atEnd(async () => server.close().closeAllConnections());
      const origin = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;

      @Controller()
      class Payments {
        @Post('invoices/:id/pay')
        @Idempotent({ caller: () => 'user-7' })
        @Locked('invoice:<id>')
        async pay(@Param('id') id: string, @Body() body: object) {
          // The client gives up as soon as the provider has the request, so that no timeout has to pass.
          const [path, timeout] = [`/secret-path/${id}`, new AbortController()];
          hanging.set(path, timeout);
          const init = { method: 'POST', body: JSON.stringify(body), signal: timeout.signal };
          return (await fetch(origin + path, init)).text();
        }
      }
      const app = await boot({ controllers: [Payments] });
      const url = await app.getUrl();
      const pay = async (id: number) => {
        const headers = { 'content-type': 'application/json', 'idempotency-key': `${MARKUP}${id}` };
        const response = await fetch(`${url}/invoices/${id}/pay`, {
          method: 'POST',
          headers,
          body: '{"card":"tok_card"}',
        });
        await response.text();
        return response.status;
      };
      const calls = app.get(IdempotencyService);
      const other = () => Promise.reject(Object.assign(new Error('another cause'), { outcome: 'unknown' }));
      await calls.runOnce('payout:1', {}, other).catch(() => undefined);
      for (let first = 0; first < 200; first += 20)
        await Promise.all(Array.from({ length: 20 }, (_, i) => pay(first + i)));
      await eventually(() => expect(logged('CALL_STOPPED')).toHaveLength(201), WAIT_MS);
      const left = async () => (await calls.unfinished()).map(({ key }) => key);
      return { app, url, origin, provider, pay, left, line: logged('CALL_STOPPED').at(-1)! };
    }

    it(
      'is settled in the dashboard, from one log line',
      async () => {
        const { app, url, origin, provider, pay, left, line } = await bootShop();
        await open(url);
        await shows('h1', /201 calls are unfinished/);
        expect(/last scan/.test(await page.locator('#calls').innerText())).toBe(
          place.place!.startsWith('redis:'),
        );
        await paste(line);
        await shows(
          '#detail',
          new RegExp(`Locks\\s+invoice:\\d+\\s+Last error\\s+POST ${origin} got no answer.*<img`),
        );
        await press('Forget all with this cause…');
        await shows('#bulk-title', /^Forget 200 stopped calls\?$/);
        expect(await page.locator('dialog li').count()).toBe(200);
        expect(await page.locator('img').count()).toBe(0);
        expect(await page.content()).not.toMatch(SECRETS);

        await pay(200); // The provider still hangs.
        await page.getByLabel('Reason').fill('Not on the statement');
        await press('Forget these 200');
        await shows('#note', /^200 calls are forgotten/);
        expect(await left()).toEqual(['payout:1', `${MARKUP}200`]);
        const settled = logged('CALL_SETTLED').filter((one) =>
          /Not on the statement.*--caller user-7/.test(one),
        );
        expect(new Set(settled).size).toBe(200);
        await page.keyboard.press('Escape');
        await shows(
          '#side',
          /<img src=x.*\d[^]*POST \/invoices\/:id\/pay · caller user-7\s+and 199 other calls/,
        );
        const { inspector } = app.get(LockService).runtime;
        const reported = (await inspector.snapshot(inspector.mainStore))!.past.settled;
        expect(reported).toMatchObject([{ key: '' }]);
        expect(JSON.stringify(reported)).not.toMatch(/<img|user-7/);

        provider.isUp = true;
        expect([await pay(0), await pay(0), provider.charges]).toEqual([201, 201, 1]);
        await paste(settled.find((one) => one.includes(`"${MARKUP}0"`))!);
        await shows('#detail', /Its record: done/);
        expect(await page.content()).not.toMatch(SECRETS);
      },
      SLOW_MS,
    );

    it(
      'is settled on the command line, from one log line',
      async () => {
        const { left, line, origin } = await bootShop();
        const shown = await runSuggested(line);
        expect(shown.said).toContain(`POST ${origin} got no answer`);
        const list = await runSuggested(shown.said.split('with this cause')[1]!);
        expect(list.said).toContain('200 stopped calls match');
        expect(shown.said + list.said).not.toMatch(SECRETS);
        expect(await runSuggested(list.said, '--reason', 'Not on the statement')).toMatchObject({ code: 0 });
        expect(await left()).toEqual(['payout:1']);
        await eventually(() => expect(new Set(logged('CALL_SETTLED')).size).toBe(200), WAIT_MS);
      },
      SLOW_MS,
    );

    it(
      "finds a payment by its invoice's id, and shows the recovery that follows a forced release",
      async () => {
        const [hang, attempts] = [deferred(), [] as string[]];
        class Billing {
          @Idempotent('payout:<id>', { recover: true, leaseMs: 2_000 })
          @Locked('invoice:<id>', { ttlMs: 3_000 })
          async settle(id: string, @CurrentAttempt() attempt?: Attempt) {
            const charge = () => (attempts.push(id), hang.promise);
            await attempt!.step('charge', { id }, charge, { onUnknown: 'rerun', keyTtlMs: Infinity });
          }
        }
        const app = await boot({ providers: [Billing] });
        void app
          .get(Billing)
          .settle('GTC/1')
          .catch(() => undefined);
        await open(await app.getUrl());
        await page.locator('#rows a').click();
        await press('Force release…');
        await page.getByLabel('Reason').fill('It hangs');
        await page.getByRole('button', { name: 'Force release', exact: true }).click();
        await shows('#note', /^invoice:GTC\/1 is released/);
        await shows('#detail', /new owner since its release\. A recovery.* in the same process holds it now/);
        expect(attempts).toHaveLength(2);

        hang.resolve();
        await eventually(() => expect(logged('CALL_FINISHED')).toHaveLength(1), WAIT_MS);
        await page.locator('#find').fill('GTC/1');
        await shows('#calls ul', /^payout:GTC\/1\s+done/);
      },
      SLOW_MS,
    );

    it(
      "opens a client's call by the line of its takeover",
      async () => {
        const app = await boot({});
        const call = { key: 'form-1', operation: 'POST /orders', caller: 'user 7' };
        const order = (work: () => Promise<string>) =>
          app.get(IdempotencyService).runOnce(call, { onCrash: 'rerun' }, work);
        const lost = new IdempotencyLeaseLostError('lost', { reason: 'expired' });
        await order(() => Promise.reject(lost)).catch(() => undefined);
        await order(async () => 'ordered');
        await open(await app.getUrl());
        await paste(logged('CALL_TAKEN_OVER')[0]!);
        await shows('#detail', /Its record: done[^]*Caller\s+user 7/);
      },
      SLOW_MS,
    );

    it(
      'says that the list is incomplete while the search is slow, and after it has failed',
      async () => {
        const app = await boot({});
        const { store } = app.get(IdempotencyService);
        const search = deferred();
        jest.spyOn(store.openIndex ?? store, 'scan').mockImplementation(async function* () {
          yield await search.promise.then(() => Promise.reject(new Error(MARKUP)));
        });
        if (store.openIndex)
          jest.spyOn(store.openIndex, 'takeScanTurn').mockResolvedValue({ isDue: true, hasScanned: false });
        await open(await app.getUrl());
        await shows('#verdict', /^The list of calls is incomplete\.[^]*still running/);
        search.resolve();
        await shows('#verdict', /^The list of calls is incomplete\.[^]*has failed: <img/);
        await shows('#calls', /Stopped calls may be missing/);
        expect(await page.locator('img').count()).toBe(0);
      },
      SLOW_MS,
    );

    /** Opens the dashboard of an application that has missed some ticks. Returns the planned times of the job's runs. */
    async function missTicks() {
      const runs: string[] = [];
      const job = () => {
        class Reports {
          @Cron('* * * * * *')
          @Locked('report')
          async write(plannedAt: Date) {
            runs.push(plannedAt.toISOString());
          }
        }
        return { providers: [Reports] };
      };
      const first = await boot(job());
      await eventually(() => expect(runs).not.toEqual([]), WAIT_MS);
      await first.close();
      await new Promise((resolve) => setTimeout(resolve, 4_000));
      const app = await boot(job());
      await eventually(() => expect(logged('RUN_MISSED')).not.toEqual([]), WAIT_MS);
      await open(await app.getUrl());
      return runs;
    }

    it(
      'repeats the missed ticks of a job in one step',
      async () => {
        const runs = await missTicks();
        await press('Repeat all missed ticks: report');
        await shows('#bulk-title', /^Repeat \d+ ticks\?$/);
        const count = await page.locator('dialog li').count();
        await page.getByLabel('Reason').fill('Still needed');
        await press(`Repeat these ${count}`);
        await shows('#note', new RegExp(`^${count} ticks of "report" are (being )?repeated`));
        await eventually(() => {
          const times = logged('RUN_REPEAT_REQUESTED')
            .filter((line) => line.includes('Still needed'))
            .map((line) => /\d{4}-\S+Z/.exec(line)![0]);
          expect(times).toHaveLength(count);
          expect(runs.filter((time) => times.includes(time))).toEqual(times.toSorted());
        }, WAIT_MS);
      },
      SLOW_MS,
    );

    it(
      'marks the missed ticks of a job as handled in one step',
      async () => {
        await missTicks();
        await shows('#jobs', /set allowJobControl/);
        await press('Mark all missed ticks as handled: report');
        await shows('#bulk-title', /^Mark \d+ ticks as handled\?$/);
        const count = await page.locator('dialog li').count();
        await page.getByLabel('Reason').fill('Not needed');
        await press(`Mark these ${count}`);
        await shows('#note', new RegExp(`^${count} ticks of "report" are marked as handled`));
        expect(new Set(logged('RUN_HANDLED').filter((line) => line.includes('Not needed'))).size).toBe(count);
      },
      SLOW_MS,
    );
  });
});
