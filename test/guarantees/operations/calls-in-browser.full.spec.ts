import { Injectable, Module, type INestApplication } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import type { Browser, Page } from 'playwright-core';

import {
  type Attempt,
  CurrentAttempt,
  DistributedLockModule,
  IdempotencyService,
  Idempotent,
  Locked,
  LockService,
} from 'nestjs-distributed-lock';
import { LockDashboardModule } from 'nestjs-distributed-lock/dashboard';

import { eventually } from '../../support/eventually.js';
import { startBrowser } from '../../support/servers/browser.js';
import { describeWithServers, startRedis, type RedisServer } from '../../support/servers/index.js';

const SLOW_MS = 240_000;
const MARKUP = '<img src=x onerror=alert(1)>';

@Injectable()
class Billing {
  readonly charge = jest.fn(async () => 'ch_1');
  readonly ship = jest.fn(async () => 'shipped');

  @Idempotent('order:<id>', { recover: true, leaseMs: 2_000 })
  async order(id: string, @CurrentAttempt() attempt?: Attempt): Promise<string> {
    await attempt!.step('charge', { id }, this.charge, { onUnknown: 'reject' });
    return attempt!.step('ship', { id }, this.ship, { onUnknown: 'reject', isRefusal: () => true });
  }

  @Idempotent('payout:<id>', { waitMs: 0 })
  @Locked('invoice:<id>')
  pay(id: string): Promise<string> {
    return new Promise(() => id);
  }
}

describeWithServers(['redis', 'chromium'], 'Calls in the dashboard', () => {
  let browser: Browser;
  let redis: RedisServer;
  let app: INestApplication;
  let idempotency: IdempotencyService;
  let page: Page;
  let errors: unknown[];
  let tests = 0;

  beforeAll(async () => {
    [browser, redis] = await Promise.all([startBrowser(), startRedis()]);
  }, SLOW_MS);
  afterAll(() => Promise.all([browser?.close(), redis?.stop()]));
  afterEach(async () => {
    await page.close();
    await app.close();
  });

  async function boot(allowRelease = true): Promise<void> {
    @Module({
      imports: [
        DistributedLockModule.forRoot({
          store: { url: redis.url, requirePersistence: false },
          namespace: `shop${(tests += 1)}`,
          name: 'billing-1',
          shutdownGraceMs: 0,
        }),
        LockDashboardModule.forRoot({ guards: [{ canActivate: () => true }], allowRelease }),
      ],
      providers: [Billing],
    })
    class App {}
    app = await NestFactory.create(App, { logger: false });
    await app.listen(0, '127.0.0.1');
    idempotency = app.get(IdempotencyService);
    page = await browser.newPage({ locale: 'en-GB' });
    page.setDefaultTimeout(SLOW_MS / 4);
    errors = [];
    page.on('pageerror', (error) => errors.push(error));
    await page.goto(`${await app.getUrl()}/locks`);
  }

  const shows = (selector: string, text: RegExp) =>
    eventually(async () => expect(await page.locator(selector).innerText()).toMatch(text), SLOW_MS / 4);
  const press = (name: string) => page.getByRole('button', { name }).click();
  const keys = () => page.locator('#calls li .key').allInnerTexts();
  const pay = (key: string, message = 'The gateway has timed out') =>
    idempotency
      .runOnce(key, {}, (attempt) =>
        attempt.step('charge', { card: 'tok_secret' }, () => Promise.reject(new Error(message)), {
          onUnknown: 'rerun',
          keyTtlMs: Infinity,
        }),
      )
      .catch(() => undefined);

  it(
    'pages 10,000 calls, and shows keys and errors as text, also on a phone',
    async () => {
      await boot();
      await pay(`payment:${MARKUP}${'x'.repeat(150)}`, MARKUP.repeat(15));
      for (let first = 1; first < 10_000; first += 101)
        await Promise.all(Array.from({ length: 101 }, (_, i) => pay(`payment:${first + i}`)));
      await shows('h1', /^At least 10,000 calls are unfinished\.$/);
      const oldest = await keys();
      expect(oldest).toHaveLength(20);
      expect(oldest[0]).toContain(MARKUP);

      await press('Newer');
      await eventually(async () => expect(new Set([...oldest, ...(await keys())]).size).toBe(40));
      await press('Older');
      await page.setViewportSize({ width: 360, height: 740 });
      await page.locator('#calls li a').first().click();
      await shows('#detail', /Last error\s+Error: <img src=x/);
      expect(await page.locator('img').count()).toBe(0);
      expect(
        await page.evaluate(
          '[document.documentElement, document.getElementById("detail")].map((box) => box.scrollWidth)',
        ),
      ).toEqual([360, 360]);

      await page.keyboard.press('Escape');
      await page.locator('#find').fill('payment:9999');
      await shows('#calls ul', /^payment:9999\s/);
      await page.keyboard.press('Enter');
      await shows('#detail', /^payment:9999\s[^]*Unfinished: waits for a retry/);
      expect(await page.content()).not.toContain('tok_secret');
      expect(errors).toEqual([]);
    },
    SLOW_MS,
  );

  it(
    'finds calls and locks with one search',
    async () => {
      await boot();
      for (const key of ['payment:GTC%2F21', 'payment:GTC%2F2', 'refund:3']) await pay(key);
      await idempotency.runOnce('payout:4', {}, () => 'paid');
      for (const key of ['invoice:GTC%2F1', 'report:2']) await app.get(LockService).acquire(key);
      const [, , refund] = await idempotency.unfinished();
      const finds = async (text: string, calls: string[]) => {
        await page.locator('#find').fill(text);
        await eventually(async () => expect(await keys()).toEqual(calls));
      };
      await finds('gtc/', ['payment:GTC/21', 'payment:GTC/2']);
      await shows('#rows', /^(?![^]*report)[^]*invoice:GTC\/1/);
      await finds(refund!.id, ['refund:3']);
      await finds('payout:4', ['payout:4']);
      await finds('{"message":"[CALL_PENDING] \\"payment:GTC/2\\" is unfinished: timeout."}', [
        'payment:GTC/2',
        'payment:GTC/21',
      ]);
      await page.locator('#find').dispatchEvent('paste');
      await shows('#detail', /^payment:GTC\/2\s[^]*Unfinished/);

      await page.getByText("Look up a client's key").click();
      await page.getByLabel('Key', { exact: true }).fill('payout:4');
      await press('Show the call');
      await press('Forget the record…');
      await page.getByLabel('Reason').fill('A test');
      await press('Confirm');
      await shows('.problem', /this call is completed/);
      await press('Confirm');
      await page.getByLabel('I am sure').check();
      expect(await idempotency.inspect('payout:4')).toMatchObject({ state: 'done' });
      await press('Confirm');
      await shows('#note', /^The earlier attempts are forgotten/);
      expect(errors).toEqual([]);
    },
    SLOW_MS,
  );

  it(
    "opens a call by a log line with quotes and by the provider's key, and warns before it is settled",
    async () => {
      await boot();
      await pay('payment:%22x%22:r1');
      for (const text of [
        '[CALL_PENDING] "payment:"x":r1" is unfinished.',
        `shop${tests}:payment:%22x%22:r1:charge`,
      ]) {
        await page.keyboard.press('Escape');
        await page.locator('#detail').waitFor({ state: 'detached' });
        await shows('#calls', /payment:"x":r1/);
        await page.locator('#find').fill(text);
        await page.locator('#find').press('Enter');
        await shows('#detail', /^payment:"x":r1\s[^]*Unfinished/);
      }
      await press('The step happened…');
      await shows('dialog', /not known, so it cannot be checked/);
      await press('Cancel');
      await press('End with a result…');
      await page.getByLabel('as JSON').fill('1');
      await page.getByLabel('Reason').fill('A test');
      await press('Confirm');
      await shows('.problem', /nothing would book it.*enter the outcome of that step/);
      expect(await idempotency.unfinished()).toMatchObject([{ steps: { charge: 'unknown' } }]);
      expect(errors).toEqual([]);
    },
    SLOW_MS,
  );

  it(
    'changes nothing if the call has moved on while the dialog was open',
    async () => {
      await boot();
      await pay('payment:42');
      await page.locator('#calls li a').click();
      await press('The step had no effect…');
      await pay('payment:42');
      await page.getByLabel('Reason').fill('Not on the statement');
      await press('Confirm');
      await shows('#note', /^Nothing was changed: the call has moved on/);
      expect(await idempotency.unfinished()).toMatchObject([{ steps: { charge: 'unknown' } }]);
    },
    SLOW_MS,
  );

  it(
    'starts the recovery of a call that waits',
    async () => {
      await boot();
      const billing = app.get(Billing);
      billing.ship.mockRejectedValueOnce(new Error('out of stock'));
      await expect(billing.order('42')).rejects.toMatchObject({ code: 'IDEMPOTENCY_UNFINISHED' });
      await page.locator('#calls li a').click();
      await shows('#detail', /waits for a retry[^]*charge: done, ship: refused/);
      await press('Recover now…');
      await page.getByLabel('Reason').fill('Back in stock');
      await press('Confirm');
      await shows('#detail', /^order:42\s[^]*Its record: done/);
      expect([billing.charge.mock.calls.length, billing.ship.mock.calls.length]).toEqual([1, 2]);
    },
    SLOW_MS,
  );

  it(
    'names a call without steps whose retries are rejected, and lets it be forgotten',
    async () => {
      await boot();
      const payout = (work: () => Promise<string>) =>
        idempotency.runOnce('payout:7', { onCrash: 'reject' }, work).catch(({ code }) => code);
      await payout(() => Promise.reject(Object.assign(new Error('lost'), { outcome: 'unknown' })));
      for (let i = 0; i < 3; i += 1) await payout(async () => 'paid');
      await shows('#verdict', /^1 call is unfinished\.\s+payout:7 .*3 retries have failed\./);
      await page.getByRole('link', { name: 'What can I do?' }).click();
      await press('Forget the record…');
      await page.getByLabel('Reason').fill('The bank has no such transfer');
      await press('Confirm');
      await shows('h1', /^Nothing is stuck\.$/);
      await page.keyboard.press('Escape');
      await shows('#side', /Settled by operators[^]*payout:7[^]*payout:…[^]*The bank has no such transfer/);
      expect(await payout(async () => 'paid')).toBe('paid');
    },
    SLOW_MS,
  );

  it(
    'names the lock of a hung payment whose retries fail at its record',
    async () => {
      await boot();
      const billing = app.get(Billing);
      void billing.pay('42').catch(() => undefined);
      await shows('#rows', /invoice:42/);
      for (let i = 0; i < 7; i += 1)
        await expect(billing.pay('42')).rejects.toMatchObject({ code: 'IDEMPOTENCY_IN_PROGRESS' });
      await shows('#verdict', /^billing-1 has held invoice:42 for [^]*7 retries of its call have failed/);
      await page.locator('#calls li a').click();
      await shows('#detail', /^payout:42\s[^]*running[^]*Holds\s+invoice:42/);
      expect(await page.locator('#detail button').count()).toBe(0);
    },
    SLOW_MS,
  );

  it(
    'shows commands instead of buttons if it is read-only',
    async () => {
      await boot(false);
      await pay('payment:42');
      await page.locator('#calls li a').click();
      await shows(
        '#detail',
        /resolve-step payment:42 --store redis:\S+ --namespace shop\d --revision \w{8} --step charge --no-effect/,
      );
      expect(await page.locator('#detail button').count()).toBe(0);
    },
    SLOW_MS,
  );

  it(
    'opens only a lock that matches the search when Enter follows it at once',
    async () => {
      await boot();
      for (const key of ['invoice:1', 'report:2']) await app.get(LockService).acquire(key);
      await shows('#rows', /invoice:1[^]*report:2/);
      const search = (text: string) =>
        page.evaluate(`{
          const field = document.getElementById('find');
          field.value = '${text}';
          field.dispatchEvent(new Event('input'));
          field.dispatchEvent(new KeyboardEvent('keydown', { key: 'Enter', bubbles: true }));
        }`);
      await search('nothing');
      await shows('.blank', /No held lock matches/);
      expect(new URL(page.url()).hash).toBe('');
      await search('report');
      await shows('#detail-key', /^report:2$/);
    },
    SLOW_MS,
  );
});
