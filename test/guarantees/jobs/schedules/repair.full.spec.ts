// A billing is interrupted and repaired, in real processes on real stores. SCREENSHOTS names a folder for pictures.
import type { Browser } from 'playwright-core';

import { Replica } from '../../../compatibility/releases.js';
import { eventually } from '../../../support/eventually.js';
import { inRotation } from '../../../support/rotation.js';
import { startBrowser } from '../../../support/servers/browser.js';
import {
  describeWithServers,
  startMongoDb,
  startPostgres,
  startRedis,
  type TestServer,
} from '../../../support/servers/index.js';
import type { Commands } from '../../../compatibility/repair-process.js';

const APPLICATION = 'test/compatibility/repair-process.ts';
const HOUR = 3_600_000;
const TICK = Date.UTC(2026, 7, 1, 6);
const LATE = TICK + 50 * HOUR;
const SLOW_MS = 60_000;
const EVERYBODY = Array.from({ length: 25 }, (_, i) => i + 1);
const MIXED_ERRORS = '21 errors: 20 × Bad Gateway, 1 × card declined';

let first: Replica<Commands>;
let second: Replica<Commands>;
let old: Replica<Commands>;
let namespaces = 0;
const placeOn = ({ url }: TestServer) => ({ store: url, namespace: `shop-${(namespaces += 1)}` });
const spawn = (release: 'present' | '0.8' = 'present') => new Replica<Commands>(release, APPLICATION);

beforeAll(() => {
  [first, second, old] = [spawn(), spawn(), spawn('0.8')];
});
afterEach(() => Promise.all([first, second, old].map((one) => one.do('stop'))));
afterAll(() => Promise.all([first, second, old].map((one) => one.kill())));

const chargedBy = async (replica: Replica<Commands>) => (await replica.do('seen')).charged;
const untilHalfway = (replica: Replica<Commands>) =>
  eventually(async () => expect((await replica.do('seen')).isHalfway).toBe(true), SLOW_MS);

async function historyOf(replica: Replica<Commands>) {
  const { runs, unresolvedTicks } = await replica.do('history');
  return { runs: runs.map(({ result }) => result), unresolved: unresolvedTicks.map(({ state }) => state) };
}

describe.each(
  inRotation([
    ['redis', () => startRedis()],
    ['postgres', () => startPostgres()],
    ['mongodb', () => startMongoDb()],
  ] as const),
)('On %s', (kind, start) => {
  describeWithServers([kind], 'a billing', () => {
    let server: TestServer;
    beforeAll(async () => {
      server = await start();
    });
    afterAll(() => server.stop());

    it('is listed by the only replica after a pause, and its repeat charges each customer once', async () => {
      await first.do('boot', placeOn(server), TICK - HOUR);
      await first.do('fire', TICK, { halfway: 'blocks' });
      await eventually(
        async () => expect(await historyOf(first)).toEqual({ runs: ['interrupted'], unresolved: ['failed'] }),
        SLOW_MS,
      );
      expect(await chargedBy(first)).toEqual(EVERYBODY.slice(0, 9));
      await first.do('repeat', TICK);
      expect(await historyOf(first)).toEqual({ runs: ['succeeded', 'interrupted'], unresolved: [] });
      expect(await chargedBy(first)).toEqual(EVERYBODY);
    });

    it('names its errors with steps too, and a late repeat fails no paid customer', async () => {
      const place = placeOn(server);
      await first.do('boot', place, TICK - HOUR, true);
      await first.do('fire', TICK, { isDown: true });
      await second.do('boot', place, LATE, true);
      expect((await second.do('history')).runs).toMatchObject([{ error: MIXED_ERRORS }]);
      await second.do('repeat', TICK);
      expect(await second.do('seen')).toMatchObject({ charged: EVERYBODY.slice(4), caught: [] });
    });

    it('that has failed on 0.8 shows a killed repeat, and can be finished', async () => {
      const place = placeOn(server);
      await old.do('boot', place, TICK - HOUR);
      await old.do('fire', TICK, { isDown: true });
      const chargedBefore = await chargedBy(old);
      await old.do('stop');
      await Promise.all([first, second].map((one) => one.do('boot', place, TICK + HOUR)));
      await second.do('setFaults', { halfway: 'hangs' });
      await second.do('startRepeat', TICK);
      await untilHalfway(second);
      expect(await historyOf(first)).toEqual({ runs: ['failed'], unresolved: [] });
      const charged = await chargedBy(second);
      await second.kill();
      second = spawn();
      await eventually(
        async () =>
          expect(await historyOf(first)).toEqual({ runs: ['interrupted', 'failed'], unresolved: ['failed'] }),
        SLOW_MS,
      );
      await first.do('repeat', TICK);
      expect([...chargedBefore, ...charged, ...(await chargedBy(first))].sort((a, b) => a - b)).toEqual(
        EVERYBODY,
      );
      expect((await historyOf(first)).unresolved).toEqual([]);
    });
  });
});

describeWithServers(['redis', 'chromium'], 'In the dashboard', () => {
  let browser: Browser;
  let redis: TestServer;
  beforeAll(async () => {
    [browser, redis] = await Promise.all([startBrowser(), startRedis()]);
  });
  afterAll(() => Promise.all([browser?.close(), redis?.stop()]));

  it('a billing with mixed errors is repeated, interrupted by a deploy, and repeated again', async () => {
    const page = await browser.newPage({ locale: 'en-GB', viewport: { width: 1100, height: 700 } });
    const shows = (selector: string, text: RegExp | string) =>
      eventually(async () => expect(await page.locator(selector).innerText()).toMatch(text), SLOW_MS);
    const screenshot = async (name: string) => {
      const folder = process.env['SCREENSHOTS'];
      if (folder) await page.screenshot({ path: `${folder}/repair-${name}.png` });
    };
    const repeat = async () => {
      await page.getByRole('button', { name: 'Repeat billing' }).click();
      await page.getByLabel('Reason').fill('The provider is back');
      await page.getByRole('button', { name: 'Repeat the tick' }).click();
    };
    const place = placeOn(redis);
    await first.do('boot', { ...place, name: 'worker-1' }, TICK - HOUR);
    await first.do('fire', TICK, { isDown: true });
    const { charged, log } = await first.do('seen');

    await page.goto(await first.do('boot', { ...place, name: 'worker-2' }, LATE));
    await shows('h1', 'The last run of billing has failed.');
    const line = log.find((one) => one.includes('RUN_FAILED'))!;
    for (const pasted of [JSON.stringify({ message: line }), 'billing (0 6 1 * *)', line]) {
      await page.locator('#find').fill('another job');
      await page.locator('#jobs').waitFor({ state: 'detached' });
      await page.locator('#find').fill(pasted);
      await page.keyboard.press('Enter');
      await shows('#jobs', MIXED_ERRORS);
    }
    await screenshot('1-failed');
    await page.locator('#find').fill('');

    await first.do('setFaults', { halfway: 'charges until the shutdown' });
    await repeat();
    await shows('#note', 'billing is running.');
    await shows('#jobs', /billing\s+Running/);
    await eventually(async () => expect(await chargedBy(first)).toContain(10), SLOW_MS);
    expect(await page.locator('#jobs').innerText()).not.toMatch(/interrupted|Repeat/i);
    await screenshot('2-running');

    await page.goto(await second.do('boot', { ...place, name: 'worker-3' }, LATE + 60_000));
    await first.do('stop');
    await shows('#jobs', /Failed[^]*21 errors[^]*Another run of this tick was interrupted on worker-2/);
    expect((await first.do('seen')).log).toContainEqual(expect.stringContaining('RUN_INTERRUPTED'));
    await shows('main', /All\s*0/); // the list of held locks lags behind their release
    await screenshot('3-interrupted');

    await repeat();
    await shows('#jobs', /billing\s+Done/);
    await page.locator('#jobs summary').click();
    await shows('#jobs', /Done .*worker-3[^]*Interrupted .*worker-2[^]*Failed .*worker-1/);
    await shows('h1', /^Nothing is stuck/);
    await screenshot('4-done');
    expect([...charged, ...(await chargedBy(first)), ...(await chargedBy(second))]).toEqual(EVERYBODY);
  });
});
