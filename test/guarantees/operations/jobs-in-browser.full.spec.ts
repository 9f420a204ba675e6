import { Module, type INestApplication } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { Cron, ScheduleModule } from '@nestjs/schedule';
import { DistributedLockModule, Locked, ScheduledJobs } from 'nestjs-distributed-lock';
import { LockDashboardModule } from 'nestjs-distributed-lock/dashboard';
import type { Browser } from 'playwright-core';

import { eventually } from '../../support/eventually.js';
import { startBrowser } from '../../support/servers/browser.js';
import { describeWithServers, startRedis, type RedisServer } from '../../support/servers/index.js';

const SLOW_MS = 240_000;
const NAME = 'report <img src=x>';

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
      @Cron(`${at.getUTCSeconds()} ${at.getUTCMinutes()} ${at.getUTCHours()} * * *`, {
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
    @Module({
      imports: [
        ScheduleModule.forRoot(),
        DistributedLockModule.forRoot({ store: redis.url, namespace: 'shop' }),
        LockDashboardModule.forRoot({ allowRelease }),
      ],
      providers: [Reports],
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
      const post = async (base: string, body: object, site = 'same-origin') => {
        const headers = { 'content-type': 'application/json', 'sec-fetch-site': site };
        return (await fetch(`${base}/repeat`, { method: 'POST', headers, body: JSON.stringify(body) }))
          .status;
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
});
