// A monthly billing fails halfway, in real processes on real stores, also after an upgrade. SCREENSHOTS names a folder for pictures.
import { Redis } from 'ioredis';
import type { Browser, Page } from 'playwright-core';

import type { Commands } from '../../../compatibility/billing-job-process.js';
import { LAST_RELEASE, Replica } from '../../../compatibility/releases.js';
import { eventually } from '../../../support/eventually.js';
import { startBrowser } from '../../../support/servers/browser.js';
import {
  describeWithServers,
  startMongoDb,
  startRedis,
  type TestServer,
} from '../../../support/servers/index.js';
import { lockServers } from '../../../support/stores.js';

const APPLICATION = 'test/compatibility/billing-job-process.ts';
const HOUR = 3_600_000;
const DAY = 24 * HOUR;
const tickOf = (month: number) => Date.UTC(2026, month, 1, 6);
const TICK = tickOf(7);
jest.setTimeout(240_000);

let present: Replica<Commands>;
let old: Replica<Commands>;
let neighbour: Replica<Commands>;
let namespaces = 0;
const placeOn = (store: string) => ({ store, namespace: `shop-${(namespaces += 1)}` });

beforeAll(() => {
  [present, old] = [new Replica<Commands>('present', APPLICATION), new Replica<Commands>('0.7', APPLICATION)];
  neighbour = new Replica<Commands>(LAST_RELEASE, APPLICATION);
});
afterEach(() => Promise.all([present, old, neighbour].map((one) => one.do('stop'))));
afterAll(() => Promise.all([present, old, neighbour].map((one) => one.kill())));

/** The first view of a dashboard that lists jobs. */
async function viewAt(url: string): Promise<unknown> {
  let text = '';
  for await (const chunk of (await fetch(`${url}/live`)).body!) {
    const view = /^data: (.*"jobs".*)\n/m.exec((text += Buffer.from(chunk).toString()))?.[1];
    if (view) return JSON.parse(view);
  }
  return undefined;
}

describe.each(lockServers.filter(({ kind }) => ['redis', 'postgres', 'mariadb'].includes(kind)))(
  'On $kind',
  (lockServer) => {
    describeWithServers([lockServer.kind], 'with another release', () => {
      let server: TestServer;
      let place: ReturnType<typeof placeOn>;
      beforeAll(async () => {
        server = await lockServer.start();
      });
      beforeEach(() => {
        place = placeOn(lockServer.place(server.port));
      });
      afterAll(() => server.stop());

      it('each tick runs once beside the last release, whose list and dashboard work', async () => {
        const [url] = await Promise.all(
          [neighbour, present].map((one) => one.do('boot', place, tickOf(0) - HOUR)),
        );
        for (const one of [present, neighbour]) await one.do('fire', tickOf(0));
        for (const one of [neighbour, present]) await one.do('fire', tickOf(1));
        for (const month of [2, 3, 4, 5])
          await Promise.all([neighbour, present].map((one) => one.do('fire', tickOf(month))));
        expect(`${await neighbour.do('bills')} ${await present.do('bills')}`).toBe(
          Array(6).fill('run a b c').join(' '),
        );
        expect(await viewAt(url!)).toMatchObject({
          awayMs: null,
          only: null,
          jobs: { list: [{ lastTick: { state: 'done' } }] },
        });
      });

      it('a tick that has failed on 0.7 needs a confirmation, and can be marked as handled', async () => {
        await old.do('boot', place, TICK - HOUR);
        await old.do('fire', TICK, 'b');
        const billed = await old.do('bills');
        await old.do('stop');
        await present.do('boot', place, TICK - HOUR);
        await present.do('fire', TICK, 'b');
        await expect(present.do('repeat', TICK, TICK + 2 * DAY)).rejects.toThrow('would run a second time');
        await present.do('markHandled', TICK);
        await expect(present.do('repeat', TICK, TICK + 2 * DAY)).rejects.toThrow('was marked as handled');
        expect([billed, await present.do('bills')]).toEqual(['run a', 'run']);
      });
    });
  },
);

describeWithServers(['mongodb'], 'On MongoDB', () => {
  let server: TestServer;
  beforeAll(async () => {
    server = await startMongoDb();
  });
  afterAll(() => server.stop());

  it('the dashboard shows the error after a restart, and a repeat bills each customer once', async () => {
    const place = placeOn(server.url);
    await present.do('boot', place, TICK - HOUR);
    await present.do('fire', TICK, 'b');
    const billedBefore = await present.do('bills');
    await present.do('stop');

    const url = await present.do('boot', place, TICK + 2 * DAY);
    expect(JSON.stringify(await viewAt(url))).toContain('Bad Gateway');
    await present.do('repeat', TICK, TICK + 2 * DAY);
    expect([billedBefore, await present.do('bills')]).toEqual(['run a', 'run b c']);
    expect((await present.do('history')).runs).toMatchObject([{ result: 'succeeded' }, { result: 'failed' }]);
  });
});

describeWithServers(['redis', 'chromium'], 'Two days later, in the dashboard', () => {
  let browser: Browser;
  let redis: TestServer;
  let page: Page;
  beforeAll(async () => {
    [browser, redis] = await Promise.all([startBrowser(), startRedis()]);
    page = await browser.newPage({ locale: 'en-GB', viewport: { width: 1280, height: 900 } });
  });
  afterAll(() => Promise.all([browser?.close(), redis?.stop()]));

  /** Takes a day off the lifetime of every key, so that markers and records expire as they would. */
  async function passDay() {
    const client = new Redis(redis.url);
    const script = `for _, key in ipairs(redis.call('KEYS', '*')) do
      local ms = redis.call('PTTL', key)
      if ms >= 0 then redis.call('PEXPIRE', key, string.format('%.0f', ms - ${DAY})) end
    end`;
    await client.eval(script, 0).finally(() => client.disconnect());
  }
  const shows = (selector: string, text: RegExp) =>
    eventually(async () => expect(await page.locator(selector).first().innerText()).toMatch(text));
  const click = (name: string) => page.getByRole('button', { name }).click();
  async function act(button: string, submit: string) {
    await click(button);
    await page.getByLabel('Reason').fill('The provider is back');
    await click(submit);
  }
  async function screenshot(name: string) {
    const folder = process.env['SCREENSHOTS'];
    if (folder) await page.screenshot({ path: `${folder}/jobs-${name}.png` });
  }

  it.each([3, 100])(
    'an operator of %i jobs reads the error and repeats the tick, and each customer is billed once',
    async (jobs) => {
      const url = await present.do('boot', placeOn(redis.url), TICK - HOUR, jobs);
      await present.do('fire', TICK, 'b');
      for (const days of [1, 2]) {
        await passDay();
        await present.do('fire', TICK + days * DAY);
      }
      await page.goto(url);
      await shows('#jobs li', /^monthly billing[^]*on worker-1 · took [^]*502: <img src=x> Bad Gateway/);
      await shows('#jobs li:nth-child(2)', /^export-2\s+Done[^]*Failed 1 Aug[^]*ENOSPC/);
      expect([await page.locator('#jobs li').count(), await page.locator('img').count()]).toEqual([jobs, 0]);
      await screenshot(`${jobs}-failed`);
      await act('Repeat monthly billing', 'Repeat the tick');
      await shows('h1', /^An earlier run of export-2 has failed/);
      await act('Mark as handled: export-2', 'Mark the tick');
      await shows('h1', /^Nothing is stuck/);
      await page.locator('#jobs summary').last().click();
      await shows('#jobs li:last-child', /Done 1 Aug[^]*Failed 1 Aug/);
      await screenshot(`${jobs}-repaired`);
      expect(await present.do('bills')).toBe('run a run b c');
    },
  );

  it('an operator confirms the risk of a tick that 0.7 ran', async () => {
    const place = placeOn(redis.url);
    await old.do('boot', place, TICK - HOUR);
    await old.do('fire', TICK, 'a');
    await passDay().then(passDay);
    await page.setViewportSize({ width: 390, height: 800 });
    await page.goto(await present.do('boot', place, TICK + 2 * DAY));
    await shows('#jobs', /The error is not stored/);
    await screenshot('phone');
    await act('Repeat monthly billing', 'Repeat the tick');
    await shows('dialog', /would run a second time/);
    await screenshot('confirmation');
    await page.getByLabel('I accept').check();
    await click('Repeat the tick');
    await shows('#note', /is done/);
    expect(await present.do('bills')).toBe('run run a b c');
  });
});
