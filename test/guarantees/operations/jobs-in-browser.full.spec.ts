import { once } from 'node:events';

import { Module, type ExecutionContext, type INestApplication, type Type } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { Cron, ScheduleModule, SchedulerRegistry } from '@nestjs/schedule';
import { CronTime } from 'cron';
import {
  DistributedLockModule,
  Idempotent,
  Leading,
  type Lease,
  Locked,
  LockService,
  ScheduledJobs,
} from 'nestjs-distributed-lock';
import { LockDashboardModule, type LockDashboardOptions } from 'nestjs-distributed-lock/dashboard';
import type { Browser } from 'playwright-core';

import { eventually } from '../../support/eventually.js';
import { startBrowser } from '../../support/servers/browser.js';
import { describeWithServers, startRedis, type RedisServer } from '../../support/servers/index.js';

const SLOW_MS = 240_000;
const NAME = 'report <img src=x>';
const dailyAt = (at: Date) => `${at.getUTCSeconds()} ${at.getUTCMinutes()} ${at.getUTCHours()} * * *`;

const post = async (base: string, body: object, site = 'same-origin') => {
  const headers = { 'content-type': 'application/json', 'sec-fetch-site': site };
  return (await fetch(`${base}/repeat`, { method: 'POST', headers, body: JSON.stringify(body) })).status;
};

describeWithServers(['redis', 'chromium'], 'Scheduled jobs in the dashboard', () => {
  let browser: Browser;
  let redis: RedisServer;
  const apps: INestApplication[] = [];
  const log: string[] = [];
  const runs: Date[] = [];
  let isFailing = true;

  beforeAll(async () => {
    [browser, redis] = await Promise.all([startBrowser(), startRedis()]);
  }, SLOW_MS);
  afterAll(async () => {
    await browser?.close();
    for (const app of apps) await app.close();
    await redis?.stop();
  });

  async function boot(at: Date, allowRelease: boolean) {
    class Reports {
      @Cron(dailyAt(at), {
        name: NAME,
        timeZone: 'UTC',
      })
      @Locked('report')
      async write(plannedAt: Date) {
        runs.push(plannedAt);
        await new Promise((resolve) => setTimeout(resolve, 1_500)); // the standby waits long enough to report it
        if (isFailing) throw new Error('no paper');
      }
    }
    return serve(Reports, { allowRelease });
  }

  async function serve(job: Type, dashboard: LockDashboardOptions) {
    @Module({
      imports: [
        ScheduleModule.forRoot(),
        DistributedLockModule.forRoot({
          store: redis.url,
          namespace: 'shop',
          idempotency: { store: redis.url },
        }),
        LockDashboardModule.forRoot({ guards: [{ canActivate: () => true }], ...dashboard }),
      ],
      providers: [job],
    })
    class App {}
    const logger = { log() {}, error() {}, warn: (text: string) => log.push(text) };
    const app = await NestFactory.create(App, { logger });
    apps.push(app);
    await app.listen(0, '127.0.0.1');
    return `${await app.getUrl()}/locks`;
  }

  it(
    'shows a failed job, repeats it, and shows it as done',
    async () => {
      const at = new Date(Math.ceil(Date.now() / 1_000) * 1_000 + 10_000);
      const [url, readOnlyUrl] = [await boot(at, true), await boot(at, false)];
      const page = await browser.newPage({ locale: 'en-GB', viewport: { width: 360, height: 740 } });
      const errors: unknown[] = [];
      page.on('pageerror', (error) => errors.push(error));
      const shows = (selector: string, text: RegExp) =>
        eventually(async () => expect(await page.locator(selector).innerText()).toMatch(text), SLOW_MS / 4);
      const repeat = async () => {
        await page.getByRole('button', { name: `Repeat ${NAME}` }).click();
        await page.getByLabel('Reason').fill('Paper refilled');
        await page.getByRole('button', { name: 'Repeat the tick' }).click();
      };

      await page.goto(readOnlyUrl);
      await shows('#jobs', /report <img src=x>\s+Failed[^]*\* \* \* UTC · next[^]*jobs\.repeat\(/);
      expect(await page.locator('#jobs button, img').count()).toBe(0);
      const request = { name: NAME, plannedAt: at, reason: 'test' };
      expect([
        await post(readOnlyUrl, request),
        await post(url, request, 'cross-site'),
        await post(url, { ...request, reason: ' ' }),
        await post(url, { ...request, plannedAt: 'yesterday' }),
      ]).toEqual([403, 403, 400, 400]);

      await page.goto(url);
      await shows('h1', /^The last run of report <img src=x> has failed\.$/);
      expect(await page.locator('main').innerText()).not.toContain('Hottest keys');
      expect(await page.evaluate('document.documentElement.scrollWidth')).toBe(360);
      await repeat();
      await shows('#note', /has failed: Error: no paper/);
      isFailing = false;
      await repeat();
      await shows('#jobs', /Done/);

      expect(await post(url, request)).toBe(409);
      expect([runs, errors]).toEqual([[at, at, at], []]);
      expect(log).toContainEqual(expect.stringMatching(/RUN_REPEAT_REQUESTED.*Paper refilled/));
      expect(await apps[1]!.get(ScheduledJobs).list()).toMatchObject([{ lastTick: { state: 'done' } }]);
    },
    SLOW_MS,
  );

  it('shows a job that has not been due yet as scheduled, without emphasis or a past time', async () => {
    class Archive {
      @Cron(dailyAt(new Date(Date.now() + 12 * 3_600_000)), { name: 'archive', timeZone: 'UTC' })
      @Locked('archive')
      async write() {}
    }
    const page = await browser.newPage();
    await page.goto(await serve(Archive, {}));
    const row = page.locator('#jobs li', { hasText: 'archive' });
    expect(await row.innerText({ timeout: SLOW_MS })).toMatch(/^archive\s+Scheduled\n[^]* · next /);
    expect(await row.locator('b').count()).toBe(0);
  });

  it(
    'pauses a billing, runs it by hand twice, and resumes it, and bills each customer once',
    async () => {
      const at = new Date();
      const [customers, bills]: [string[], string[]] = [['a', 'b'], []];
      class Billing {
        @Cron(dailyAt(at), { name: 'billing', timeZone: 'UTC', disabled: true })
        @Locked('billing')
        async billAll() {
          for (const id of customers) await this.bill(id);
        }

        @Idempotent('bill:<id>', { perTick: true })
        async bill(id: string) {
          bills.push(id);
        }
      }
      const forbidsRepeats = {
        canActivate: (context: ExecutionContext) =>
          context.switchToHttp().getRequest().url !== '/locks/repeat',
      };
      const guardedUrl = await serve(Billing, { allowJobControl: true, guards: [forbidsRepeats] });
      const releasingUrl = await serve(Billing, { allowRelease: true });
      const url = await serve(Billing, { allowJobControl: true });
      const app = apps.at(-1)!;
      const page = await browser.newPage({ locale: 'en-GB', viewport: { width: 360, height: 740 } });
      const shows = (selector: string, text: RegExp) =>
        eventually(async () => expect(await page.locator(selector).innerText()).toMatch(text), SLOW_MS / 4);
      const press = (name: string) => page.getByRole('button', { name }).click();
      const act = async (button: string, submit: string) => {
        await press(button);
        await page.getByLabel('Reason').fill('Bank <img src=x> is down');
        await press(submit);
      };

      for (const action of ['pause', 'resume', 'run']) {
        const request = { action, name: 'billing', reason: 'test', confirmed: true };
        expect([
          await post(guardedUrl, request),
          await post(releasingUrl, request),
          await post(url, request, 'cross-site'),
        ]).toEqual([403, 403, 403]);
      }
      expect([
        await post(url, { action: 'stop', name: 'billing', reason: 'test' }),
        await post(url, { action: 'pause', name: 'billing' }),
        await post(url, { action: 'pause', name: 'typo', reason: 'test' }),
        await post(url, { name: 'billing', plannedAt: at, reason: 'test' }),
      ]).toEqual([400, 400, 409, 403]);
      await page.goto(releasingUrl);
      await shows('#jobs', /billing/);
      expect(await page.locator('#jobs button').count()).toBe(0);

      await page.goto(url);
      await act('Pause billing', 'Pause the job');
      await shows('h1', /^billing is paused\.$/);
      // The timer starts only now, so that a slow browser cannot miss the tick.
      const timer = app.get(SchedulerRegistry).getCronJob('billing');
      timer.setTime(new CronTime(dailyAt(new Date(Date.now() + 3_000)), 'UTC'));
      timer.start();
      const permit = await app.get(LockService).acquire('bank', { permits: 3 });
      await shows('#jobs', /Skipped[^]*Paused since .*: Bank <img src=x> is down/);
      await shows('#rows', /1 of 3 permits/);
      expect([bills, await page.locator('img').count()]).toEqual([[], 0]);
      expect(await page.evaluate('document.documentElement.scrollWidth')).toBe(360);
      await permit.release();

      await act('Run now: billing', 'Run the job');
      await shows('#jobs', /Done/);
      customers.push('c');
      await act('Run now: billing', 'Run the job');
      await shows('#jobs dialog', /has succeeded.*everything outside perTick calls runs again/);
      expect(bills).toEqual(['a', 'b']);
      await page.getByLabel('I accept').check();
      await press('Run the job');
      await press('Resume billing');
      await press('Resume the job');
      await shows('h1', /Nothing is stuck/);
      expect(bills).toEqual(['a', 'b', 'c']);
    },
    SLOW_MS,
  );

  it(
    "says that it loads the jobs, and counts no leader's standby as a waiting caller",
    async () => {
      class Prices {
        @Leading('price-feed')
        async read({ signal }: Lease) {
          await once(signal, 'abort');
        }
      }
      await serve(Prices, {});
      const url = await serve(Prices, {});
      const app = apps.at(-1)!;
      // The leader reports its lock only after a second.
      await eventually(async () => {
        const { held, waiting } = await app.get(LockService).list({ prefix: 'price-feed' });
        expect([held.length, waiting.length]).toEqual([1, 1]);
      });
      let endRead!: (jobs: never[]) => void;
      jest
        .spyOn(app.get(ScheduledJobs), 'overview')
        .mockReturnValue(new Promise((resolve) => (endRead = resolve)));
      const page = await browser.newPage();
      const hasHeadline = (text: string) =>
        eventually(async () => expect(await page.locator('h1').innerText()).toBe(text), SLOW_MS / 4);

      await page.goto(url);
      await hasHeadline('Loading the scheduled jobs…');
      expect(await page.locator('.locks').innerText()).toContain('price-feed');
      endRead([]);
      await hasHeadline('Nothing is stuck.');
      expect(await page.locator('main').innerText()).not.toContain('Loading');
    },
    SLOW_MS,
  );
});
