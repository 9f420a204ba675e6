// An operator trusts the dashboard, and settles calls and ticks from it. Two replicas with tenants share a database.

import { AsyncLocalStorage } from 'node:async_hooks';

import { Controller, Inject, Injectable, Module, Param, Post, type INestApplication } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { Cron, ScheduleModule, SchedulerRegistry } from '@nestjs/schedule';
import {
  type Attempt,
  CurrentAttempt,
  DistributedLockModule,
  IdempotencyService,
  Idempotent,
  Locked,
  LockService,
  ScheduledJobs,
} from 'nestjs-distributed-lock';
import { LockDashboardModule } from 'nestjs-distributed-lock/dashboard';
import { LockMetricsModule } from 'nestjs-distributed-lock/metrics';
import { ManualClock } from 'nestjs-distributed-lock/testing';
import { createLockTables, guardDataSource } from 'nestjs-distributed-lock/typeorm';
import type { Browser, Page } from 'playwright-core';
import { Registry } from 'prom-client';
import type { DataSource, EntityManager } from 'typeorm';

import { databases, type TestDatabase } from '../../support/databases.js';
import { deferred } from '../../support/deferred.js';
import { eventually } from '../../support/eventually.js';
import { Invoice, InvoiceLine, Label } from '../../support/invoices.js';
import { startBrowser } from '../../support/servers/browser.js';
import { describeWithServers, startRedis, type RedisServer } from '../../support/servers/index.js';

const SLOW_MS = 120_000;
const WAIT_MS = SLOW_MS / 2;
const MARKUP = '<img src=x onerror=alert(1)>';
const tenants = new AsyncLocalStorage<string>();
const tenant = () => tenants.getStore() ?? 'acme';
const charge = jest.fn<Promise<unknown>, []>();
const report = jest.fn<Promise<unknown>, [Date]>();

@Injectable()
class Billing {
  data!: DataSource;

  @Idempotent('payment:<id>', { recover: true, leaseMs: 3_000 })
  @Locked('invoice:<id>', { ttlMs: 10 * SLOW_MS }) // It does not renew its lock during a test.
  async pay(id: string, @CurrentAttempt() attempt?: Attempt<EntityManager>) {
    await attempt!.step('charge', { id, card: 'tok_secret' }, charge, { onUnknown: 'reject' });
    await attempt!.transaction(
      'book',
      async (manager) => void (await manager.increment(Invoice, { id }, 'paid', 1)),
    );
    return 'receipt_secret';
  }

  @Idempotent({ leaseMs: 3_000 })
  @Locked('invoice:<id>', { ttlMs: 10 * SLOW_MS })
  async refund(id: string) {
    await charge();
    await this.data.manager.increment(Invoice, { id }, 'paid', -1);
  }

  @Cron('* * * * * *', { name: 'report', disabled: true })
  @Locked('report', { tenant: null })
  async report(plannedAt: Date) {
    await report(plannedAt);
  }
}

@Controller('invoices')
class Invoices {
  constructor(@Inject(Billing) private readonly billing: Billing) {}

  @Post(':id/pay')
  @Idempotent({ caller: () => 'anna', onlyDelegates: true, onCrash: 'rerun' })
  pay(@Param('id') id: string) {
    return this.billing.pay(id);
  }

  /** It stops after a crash. */
  @Post(':id/order')
  @Idempotent({ caller: () => 'anna' })
  order(@Param('id') id: string) {
    return this.billing.pay(id);
  }

  @Post(':id/refund')
  refund(@Param('id') id: string) {
    return this.billing.refund(id);
  }
}

describeWithServers(['redis', 'postgres', 'chromium'], 'An operator', () => {
  let browser: Browser;
  let redis: RedisServer;
  let database: TestDatabase;
  let tests = 0;
  beforeAll(async () => {
    [browser, redis, database] = await Promise.all([
      startBrowser(),
      startRedis(),
      databases.postgres.start(),
    ]);
    await createLockTables(database.source());
  }, SLOW_MS);
  afterAll(() => Promise.all([browser?.close(), redis?.stop(), database?.stop()]));

  describe.each([
    ['Redis', 0],
    ['Redis', 500],
    ['PostgreSQL', 500],
  ])('with locks and records in %s, and %i other stopped calls', (kind, others) => {
    let replicas: Awaited<ReturnType<typeof boot>>[];
    let page: Page;
    let id: string;
    let log: string[];
    let errors: unknown[];

    async function boot(name: string) {
      const registry = new Registry();
      const store = kind === 'Redis' ? { url: redis.url, requirePersistence: false } : database.place;
      const guards = [{ canActivate: () => true }];
      @Module({
        imports: [
          ScheduleModule.forRoot(),
          DistributedLockModule.forRoot({
            store,
            name,
            tenant,
            idempotency: { enterTenant: (name, work) => tenants.run(String(name), work) },
            namespace: `shop${tests}`,
            shutdownGraceMs: 0,
          }),
          LockDashboardModule.forRoot({ guards, allowRelease: true, allowJobControl: true }),
          LockMetricsModule.forRoot({ registry }),
        ],
        controllers: [Invoices],
        providers: [Billing],
      })
      class App {}
      const note = (text: unknown) => void log.push(String(text));
      const app: INestApplication = await NestFactory.create(App, {
        logger: { log: note, error: note, warn: note },
        abortOnError: false,
      });
      const [locks, calls] = [app.get(LockService), app.get(IdempotencyService)];
      const data: DataSource = database.source({
        entities: [Invoice, InvoiceLine, Label],
        synchronize: tests === 1,
      });
      guardDataSource(await data.initialize(), locks);
      app.get(Billing).data = data;
      await app.listen(0, '127.0.0.1');
      return { app, locks, calls, data, registry, url: await app.getUrl() };
    }

    beforeEach(async () => {
      [id, log, errors] = [`GTC/${(tests += 1)}`, [], []];
      charge.mockReset().mockResolvedValue({ chargeId: 'ch_secret' });
      replicas = [await boot('a'), await boot('b')];
      await a().data.manager.insert(Invoice, { id });
      await crash(Array.from({ length: others }, (_, i) => ({ key: `payout:${i}`, tenant: 'initech' })));
      page = await browser.newPage({ locale: 'en-GB' });
      page.setDefaultTimeout(WAIT_MS);
      page.on('pageerror', (error) => errors.push(error));
      await page.goto(`${b().url}/locks`);
    }, SLOW_MS);

    afterEach(async () => {
      const html = await page.content();
      await page.close();
      await Promise.all(replicas.map(({ app, data }) => app.close().then(() => data.destroy())));
      expect(errors).toEqual([]);
      expect(html).not.toMatch(/_secret|<img/);
    }, SLOW_MS);

    const [a, b] = [() => replicas[0]!, () => replicas[1]!];
    const textOf = (selector: string) => page.locator(selector).innerText();
    const shows = (selector: string, text: RegExp) =>
      eventually(async () => expect(await textOf(selector)).toMatch(text), WAIT_MS);
    const logs = (text: RegExp) =>
      eventually(() => {
        expect(log).toContainEqual(expect.stringMatching(text));
        return log.find((line) => text.test(line))!;
      }, WAIT_MS);
    const press = (name: string) => page.getByRole('button', { name }).click();
    const paste = async (line: string) => {
      await page.locator('#find').fill(line);
      await page.locator('#find').dispatchEvent('paste');
    };
    const paid = async () => (await a().data.manager.findOneByOrFail(Invoice, { id })).paid;
    const lockKey = () => `invoice:${encodeURIComponent(id)}`;

    /** Waits until the headline counts these calls besides the other stopped ones. */
    const counts = (own: number) =>
      shows(
        'h1',
        others + own === 0
          ? /^Nothing is stuck\.$/
          : new RegExp(`^(?:At least )?${others + own} calls? (?:is|are) unfinished\\.$`),
      );
    const send = (route: string) =>
      fetch(`${a().url}/invoices/${encodeURIComponent(id)}/${route}`, {
        method: 'POST',
        headers: { 'Idempotency-Key': 'click-1' },
      });
    const release = async () => {
      const { holder } = await b().locks.show(lockKey());
      await b().locks.forceRelease(lockKey(), { token: holder!.token!, reason: 'hangs' });
    };
    const settle = async (button: string, result?: string) => {
      await press(button);
      if (result) await page.getByLabel('as JSON').fill(result);
      await page.getByLabel('Reason').fill(MARKUP);
      await press('Confirm');
    };

    /** Begins a request on the first replica. Its charge returns when the result is called. */
    async function beginPayment(route = 'pay') {
      const [begun, done] = [deferred(), deferred()];
      let failure: Error | undefined;
      charge.mockImplementationOnce(
        () => (
          begun.resolve(),
          done.promise.then(() => (failure ? Promise.reject(failure) : { chargeId: 'ch_secret' }))
        ),
      );
      const response = send(route);
      await begun.promise;
      return async (error?: Error) => ((failure = error), done.resolve(), (await response).status);
    }

    /** Leaves records as a killed process does: it renews nothing, and tells nobody. */
    async function crash(
      calls: readonly { key: string; operation?: string; caller?: string; tenant: string }[],
    ) {
      const { store } = a().calls;
      const dead = new IdempotencyService({
        store,
        tenant,
        namespace: `shop${tests}`,
        clock: new ManualClock(Date.now()),
      });
      const begin = (call: (typeof calls)[number]) =>
        new Promise(
          (resolve, reject) =>
            void dead.runOnce(call, { leaseMs: 1_000 }, () => new Promise(resolve)).catch(reject),
        );
      await Promise.all(calls.map(begin));
    }

    it(
      'sees a rejected transaction and its forced release, and no alarm once the payment is booked',
      async () => {
        const finish = await beginPayment();
        await page.locator('#rows a').click();
        await press('Force release');
        await page.getByLabel('Reason').fill('  ');
        await page.keyboard.press('Enter');
        await page.getByLabel('Reason').fill(MARKUP);
        await page.keyboard.press('Enter');
        await shows('#note', /is released/);
        expect(await finish()).toBe(503);
        await page.keyboard.press('Escape');
        await shows(
          '#side',
          /Stale writes rejected\s+1\n[^]*a tried to run a transaction after an operator had released its lock/,
        );
        expect(await a().registry.metrics()).toMatch(/^fence_stale_writes_refused_total\S* ?.* 1$/m);

        await logs(/CALL_FINISHED/);
        await counts(0);
        expect([await paid(), charge.mock.calls.length]).toEqual([1, 1]);
      },
      SLOW_MS,
    );

    it(
      'tells a forced release from an expiry and from a takeover',
      async () => {
        const write = () => a().data.manager.increment(Invoice, { id }, 'paid', 1);
        const outside = AsyncLocalStorage.snapshot();
        const stale = (lose: (token: number) => Promise<unknown>, ttlMs = SLOW_MS) =>
          expect(
            a().locks.withLock(lockKey(), { ttlMs }, ({ token }) => outside(lose, token).then(write)),
          ).rejects.toMatchObject({ code: expect.stringMatching(/LEASE_LOST|FENCED_OUT/) });
        await stale((token) => b().locks.forceRelease(lockKey(), { token, reason: 'hangs' }));
        await shows('#side', /a tried to save Invoice after an operator had released its lock\./);
        expect(await textOf('#side')).not.toMatch(/without a name|taken over|expired|late,/);
        expect(await page.locator('.relay').count()).toBe(0);

        await stale(async () => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1_100), 1_000);
        await stale(async () => {
          const store = b().locks.runtime.storeNamed();
          const key = b().locks.qualify(lockKey());
          const { ownerId } = (await store.look!(key, SLOW_MS))!;
          await store.release({ key, ownerId, keepForMs: 0 }, SLOW_MS);
          await b().locks.withLock(lockKey(), () => undefined);
        });
        await shows(
          '#side',
          /Stale writes rejected\s+3\n[^]*a tried to save Invoice after its lease had expired\./,
        );
        expect(await page.locator('.relay').getAttribute('aria-label')).toMatch(/after b had taken over/);
        expect(await paid()).toBe(0);
      },
      SLOW_MS,
    );

    it(
      'follows a payment in the search and in the panel, and is told that a look-up may miss',
      async () => {
        await page.goto(`${b().url}/locks#/call/${encodeURIComponent(`payment:${id}`)}?tenant=acme`);
        await page.locator('#find').fill(id);
        await shows('#calls', /No call matches\. The search may miss/);
        await shows('#detail', /does not prove that the call has not run/);
        const finish = await beginPayment();
        await shows('#calls ul', /^payment:GTC\/\d+\s+running/);
        await shows(
          '#detail',
          /^payment:GTC\/\d+\s[^]*running[^]*Tenant\s+acme\s+Request's key\s+click-1\s+Began\s+\d{4}-/,
        );
        expect(await finish()).toBe(201);
        await shows('#detail', /Its record: done/);
        await shows('#calls', /No call matches/);

        await page.goto(`${b().url}/locks#/call/click-1`);
        await shows('#detail', /^click-1\s[^]*does not prove[^]*route, caller and tenant/);
      },
      SLOW_MS,
    );

    it(
      'traces and settles a crashed request from its log line',
      async () => {
        const request = { key: `it's ${MARKUP}`, operation: 'POST /orders', caller: 'anna', tenant: 'acme' };
        await crash([{ ...request, tenant: 'globex' }, request]);
        await counts(2);
        await shows('#calls li >> nth=0', /^\S.*\s+needs an operator\s[^]*tenant \w+\s+\d/);
        await page.locator('#find').fill('anna');
        await shows('#calls ul', /^(?:it's <img[^]*?POST \/orders · caller anna · tenant \w+[^]*?){2}$/);

        const retry = () => a().calls.runOnce(request, {}, charge);
        await expect(retry()).rejects.toMatchObject({ code: 'IDEMPOTENCY_OUTCOME_UNKNOWN' });
        await paste(await logs(/CALL_STOPPED.*onerror/));
        await shows('#detail', /^it's <img[^]*Caller\s+anna\s+Tenant\s+acme\s+Latest attempt\s+\d{4}-/);
        await press('End with a result…');
        await page.getByLabel('as JSON').fill('ch_1');
        await page.getByLabel('Reason').fill(MARKUP);
        await press('Confirm');
        await shows('.problem', /not only an id/);
        await page.getByLabel('as JSON').fill('{"id":"ch_secret"}');
        await press('Confirm');
        await shows('#note', /counts as done/);
        await shows('#detail', /Its record: done/);
        await counts(1);
        expect([await retry(), charge.mock.calls]).toEqual([{ id: 'ch_secret' }, []]);
      },
      SLOW_MS,
    );

    it(
      'is told what is known of a stopped route whose payment is booked, and settles it without a second charge',
      async () => {
        const finish = await beginPayment('order');
        await release();
        expect(await finish()).toBe(503);
        await logs(/CALL_FINISHED/);
        await counts(1);
        await paste(await logs(/CALL_STOPPED.*click-1/));
        await shows('#detail', /^click-1\s[^]*POST \/invoices\/:id\/order\s+Caller\s+anna\s+Tenant\s+acme/);
        await shows(
          '#same-request',
          /None is listed\. A call that is done, such as a payment that a recovery/,
        );
        expect((await send('order')).status).toBe(503);

        await settle('Forget the record…');
        await counts(0);
        expect([(await send('order')).status, await paid(), charge.mock.calls.length]).toEqual([201, 1, 1]);
      },
      SLOW_MS,
    );

    it(
      "gets from a stopped route to its unfinished payment, and lets that book the provider's result",
      async () => {
        const finish = await beginPayment('order');
        await release();
        expect(await finish(new Error('timeout'))).toBe(503);
        await paste(await logs(/CALL_STOPPED.*click-1/));
        await shows('#same-request', /payment:GTC\/\d+\s+needs an operator\s[^]*request click-1/);
        await page.locator('#same-request a').click();
        await shows('#same-request', /click-1\s+needs an operator\s+POST \/invoices\/:id\/order/);
        await settle('The step happened…', '{"chargeId":"ch_secret"}');
        await shows('#detail', /^payment:GTC\/\d+\s[^]*Its record: done/);
        expect([await paid(), charge.mock.calls.length]).toEqual([1, 1]);
      },
      SLOW_MS,
    );

    it(
      "sees the request's key of a service's call, also once that is settled",
      async () => {
        const finish = await beginPayment('refund');
        await release();
        expect(await finish()).toBe(503);
        await paste(await logs(/CALL_STOPPED.*Its request has the Idempotency-Key "click-1"/));
        await shows('#detail', /^click-1\s[^]*needs an operator[^]*Request's key\s+click-1/);
        await settle('End with a result…', 'null');
        await shows('#detail', /^click-1\s[^]*Its record: done[^]*Request's key\s+click-1/);
        await counts(0);
      },
      SLOW_MS,
    );

    it(
      "gets a call's panel for the log line of a call that has no record any more",
      async () => {
        await paste('[CALL_STOPPED] "refund:7" (refund:<id>) has crashed, lost its lock or failed.');
        await shows('#detail', /^refund:7\s[^]*No record was found/);
      },
      SLOW_MS,
    );

    it(
      'reads of an interrupted tick that it was interrupted, in each place',
      async () => {
        const timer = a().app.get(SchedulerRegistry).getCronJob('report');
        const end = deferred();
        report.mockReset().mockImplementation(() => (void timer.stop(), end.promise));
        timer.start();
        await eventually(() => expect(report).toHaveBeenCalled(), WAIT_MS);
        await a().app.close().finally(end.resolve);
        await paste(await logs(/RUN_INTERRUPTED/));
        await shows('#jobs .unresolved', /^Interrupted/);
        expect(await textOf('main')).not.toMatch(/Failed|has failed/);
      },
      SLOW_MS,
    );

    it(
      'sees the stopped call of an interrupted tick with its log line, and reads that a repeat must follow',
      async () => {
        const timer = a().app.get(SchedulerRegistry).getCronJob('report');
        const [begun, end] = [deferred(), deferred()];
        const fee = () => (begun.resolve(), end.promise);
        report.mockReset().mockImplementation(() => {
          void timer.stop();
          return a().calls.runOnce('fee:7', { perTick: true, leaseMs: 1_000 }, fee);
        });
        timer.start();
        await begun.promise;
        await a().app.close();
        await paste(await logs(/RUN_INTERRUPTED/));
        await shows('#calls', /^Matching calls\s+fee:7@\S+\s+needs an operator/).finally(end.resolve);
        expect(await textOf('#calls')).not.toContain('payout:');
        await press('Repeat report');
        await shows('dialog', /settle its stopped calls first/i);
        await press('Cancel');
        await page.locator('#calls a').click();
        await settle('Forget the record…');
        await shows('#note', /Nothing retries it for you/);
      },
      SLOW_MS,
    );

    it(
      'finds the tick of a log line, and sees the result of each action together with its message',
      async () => {
        const timer = a().app.get(SchedulerRegistry).getCronJob('report');
        const jobs = a().app.get(ScheduledJobs);
        report.mockReset().mockRejectedValue(new Error(MARKUP));
        timer.start();
        await eventually(() => expect(report.mock.calls.length).toBeGreaterThanOrEqual(3), WAIT_MS);
        const act = async (button: string, submit: string, message: RegExp) => {
          await press(button);
          if (!button.startsWith('Resume')) await page.getByLabel('Reason').fill('A test');
          await press(submit);
          await shows('#note', message);
          return textOf('#jobs');
        };
        expect(await act('Pause report', 'Pause the job', /is paused/)).toMatch(/Paused since[^]*Resume…/);
        await shows('#jobs summary >> nth=0', /Skipped \d/);
        await timer.stop();
        expect(await act('Resume report', 'Resume the job', /is resumed/)).not.toMatch(
          /Paused since|result unknown/,
        );

        report.mockResolvedValue(undefined);
        const [first, second] = log.filter((line) => line.includes('RUN_FAILED'));
        const [[firstTime], [secondTime]] = report.mock.calls as [[Date], [Date]];
        await paste(first!);
        await shows('#jobs', /other ticks need a look/);
        expect(await act('Repeat report', 'Repeat the tick', /is done/)).not.toContain('Repeat…');
        expect(report).toHaveBeenLastCalledWith(firstTime);
        await paste(second!);
        expect(await act('Mark as handled: report', 'Mark the tick', /as handled/)).not.toContain('Repeat…');
        const { unresolvedTicks } = await jobs.history('report');
        expect(unresolvedTicks.filter(({ plannedAt }) => plannedAt <= secondTime)).toEqual([]);
      },
      SLOW_MS,
    );
  });
});
