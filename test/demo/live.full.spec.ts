import { readFileSync } from 'node:fs';
import { join } from 'node:path';

import type { Browser, Page } from 'playwright-core';

import { REPOSITORY } from '../architecture/repository-files.js';
import { eventually } from '../support/eventually.js';
import { startBrowser } from '../support/servers/browser.js';
import { describeWithServers, PrometheusServer, startRedis } from '../support/servers/index.js';
import { COMPILE_TIMEOUT_MS, compileDemo, DemoRun } from './demo-run.js';

/** Seconds, and minutes on a busy machine. */
const SLOW_MS = 240_000;
const TIMEOUT_MS = 60_000;

const ALERTS = join(REPOSITORY, 'docs/public/alerts.yml');
const DASHBOARD = join(REPOSITORY, 'docs/public/grafana-dashboard.json');

interface Dashboard {
  readonly panels: readonly {
    readonly title: string;
    readonly targets: readonly [{ readonly expr: string }];
  }[];
}

/** By workers that pay, and one that was paused. */
const BROUGHT_ABOUT = [
  'Acquire duration (99 % are shorter)',
  'Hold duration (99 % are shorter)',
  'Leases lost, in five minutes',
  'Fence stale writes refused, in five minutes',
  'Idempotency calls, in five minutes',
];

/** The demo, and a browser that shows its page. */
class Visit {
  address = '';
  readonly complaints: string[] = [];
  #demo!: DemoRun;
  #browser!: Browser;
  #page!: Page;

  async begin(store: readonly string[]): Promise<void> {
    this.#demo = new DemoRun(['--serve', '--port', '0', ...store]);
    await this.#demo.until(() => /\/ledger\n/.test(this.#demo.stdout));
    this.address = /^ +(http\S+)$/m.exec(this.#demo.stdout)?.[1] ?? '';
    this.#browser = await startBrowser();
    this.#page = await this.open('/');
  }

  async open(path: string): Promise<Page> {
    const page = await this.#browser.newPage({ locale: 'en-GB', reducedMotion: 'reduce' });
    page.on('console', (message) => this.complaints.push(message.text()));
    page.on('pageerror', (error) => this.complaints.push(String(error)));
    await page.goto(this.address + path);
    return page;
  }

  async end(): Promise<void> {
    await this.#browser?.close();
    await this.#demo?.end();
  }

  press(name: string): Promise<void> {
    return this.#page.getByRole('button', { name }).click();
  }

  /** Resolves with what has matched. */
  sees(selector: string, text: RegExp): Promise<RegExpExecArray> {
    return eventually(async () => {
      const shown = await this.#page.locator(selector).innerText();
      expect(shown).toMatch(text);
      return text.exec(shown) as RegExpExecArray;
    }, TIMEOUT_MS);
  }

  /** All four are there, so that one of them can take over. */
  seesWorkers(): Promise<unknown> {
    return this.sees('#workers', /^(?:worker \d\s+(?:leads\s+)?(?:Pays|Requests|Waits|Paused) [^]*?){4}$/);
  }

  /** By the headline: how many invoices were paid, and how often a customer was charged. */
  async sums(): Promise<{ invoices: number; charges: number }> {
    const headline = await this.#page.locator('h1').innerText();
    const [, invoices, charges] =
      /^([\d,]+) invoices?, ([\d,]+) charges?, nothing charged twice\.$/.exec(headline) ?? [];
    return {
      invoices: Number(invoices?.replaceAll(',', '')),
      charges: Number(charges?.replaceAll(',', '')),
    };
  }

  /** For each currency: owed, charged, too much. */
  async money(): Promise<string[][]> {
    const table = await this.#page.locator('#money').innerText();
    return table.split('\n').map((row) => row.split('\t'));
  }
}

function paysOnce(visit: Visit): void {
  it(
    'pauses a worker, shows that its stale write was rejected and who had taken over, and charges no customer twice',
    async () => {
      await visit.seesWorkers();
      await visit.press('Pause worker 1');
      await visit.sees(
        '#late',
        /worker 1 wanted to save \S.* after worker [234] had taken over\. Rejected\./,
      );
      await eventually(async () => expect((await visit.sums()).invoices).toBeGreaterThan(4), TIMEOUT_MS);
      const { invoices, charges } = await visit.sums();
      expect(charges).toBe(invoices);
      for (const [owed, charged, tooMuch] of await visit.money()) {
        expect([owed, charged, tooMuch]).toEqual([expect.stringMatching(/^\d.* [A-Z]{3}$/), owed, '–']);
      }
    },
    SLOW_MS,
  );

  it(
    'cuts the store, and goes on with the right sums when it is back',
    async () => {
      const before = await visit.sums();
      await visit.press('Cut the store');
      await visit.sees('h1', /^The lock store is unavailable\.$/);
      await eventually(async () => {
        const { invoices, charges } = await visit.sums();
        expect(invoices).toBeGreaterThan(before.invoices + 4); // more than were on their way
        expect(charges).toBe(invoices);
      }, TIMEOUT_MS);
    },
    SLOW_MS,
  );
}

function hasNoErrors(visit: Visit): void {
  it('has made the browser complain about nothing', () => {
    expect(visit.complaints).toEqual([]);
  });
}

describeWithServers(['chromium'], 'The live demo, on SQLite', () => {
  const visit = new Visit();
  beforeAll(() => {
    compileDemo();
    return visit.begin([]);
  }, COMPILE_TIMEOUT_MS + SLOW_MS);
  afterAll(() => visit.end(), SLOW_MS);

  paysOnce(visit);

  it(
    'charges a customer twice when a worker is paused under the ordinary lock',
    async () => {
      await visit.press('An ordinary lock');
      await visit.sees('#late-text', /^An ordinary lock rejects nothing\.$/);
      await visit.seesWorkers();
      await visit.press('Pause worker 1');
      await visit.sees('h1', /^\d+ customers? (was|were) charged twice\.$/);
      const wrong = (await visit.money()).filter(([owed, charged]) => owed !== charged);
      expect(wrong[0]?.[2]).toMatch(/^\d.* [A-Z]{3}$/);
    },
    SLOW_MS,
  );

  hasNoErrors(visit);
});

describeWithServers(['redis', 'chromium'], 'The live demo, on Redis', () => {
  const visit = new Visit();
  let server: Awaited<ReturnType<typeof startRedis>>;
  beforeAll(async () => {
    compileDemo();
    server = await startRedis();
    await visit.begin(['--store', server.url]);
  }, COMPILE_TIMEOUT_MS + SLOW_MS);
  afterAll(async () => {
    await visit.end();
    await server?.stop();
  }, SLOW_MS);

  paysOnce(visit);

  it(
    'reports the same on the dashboard, in the metrics of all workers, and in the health check',
    async () => {
      const locks = await visit.open('/locks');
      await eventually(async () => {
        // The rejections of the outage are newer than that of the pause, and may have folded it.
        const showAll = locks.locator('#side').getByRole('button', { name: /^Show all/ });
        for (const button of await showAll.all()) await button.click();
        expect(await locks.locator('#side').innerText()).toContain(
          'worker 1 tried to run a step after its lease had expired.',
        );
      }, TIMEOUT_MS);
      await eventually(async () => {
        const metrics = await (await fetch(`${visit.address}/metrics`)).text();
        const [, paid] =
          /^distributed_lock_hold_duration_seconds_count\{.*template="invoice:<id>".*"released".*\} (\d+)$/m.exec(
            metrics,
          ) ?? [];
        expect(Number(paid)).toBeGreaterThan(4);
      }, TIMEOUT_MS);
      const health = await fetch(`${visit.address}/health`);
      expect(await health.json()).toMatchObject({ status: 'ok', info: { locks: { status: 'up' } } });
    },
    SLOW_MS,
  );

  describeWithServers(['prometheus'], 'and a real Prometheus', () => {
    let prometheus: PrometheusServer;
    beforeAll(async () => {
      prometheus = await PrometheusServer.start({ target: new URL(visit.address).host, rules: ALERTS });
    }, SLOW_MS);
    afterAll(() => prometheus?.stop());

    it(
      'fill the panels of the dashboard, and raise the alert for the lock that was lost',
      async () => {
        await eventually(async () => {
          const alerts = await prometheus.query('ALERTS{alertstate="firing"}');
          expect(alerts.map(({ labels }) => [labels['alertname'], labels['template']])).toContainEqual([
            'LockLostWhileWorkRan',
            'invoice:<id>',
          ]);
        }, TIMEOUT_MS);
        const { panels } = JSON.parse(readFileSync(DASHBOARD, 'utf8')) as Dashboard;
        // A scrape times out after its interval of one second. All series are then stale until the next one.
        await eventually(async () => {
          const shown = panels.map(async ({ title, targets: [{ expr }] }) => {
            const samples = await prometheus.query(expr);
            return samples.some(({ value }) => value > 0) ? title : '';
          });
          expect(await Promise.all(shown)).toEqual(expect.arrayContaining(BROUGHT_ABOUT));
        }, TIMEOUT_MS);
      },
      SLOW_MS,
    );
  });

  it(
    'kills the leader: another one takes its place, and another one leads; the accounts are whole, and each night has a report',
    async () => {
      const [, leader] = await visit.sees('#leader', /^worker (\d)$/);
      await visit.press(`Kill worker ${leader}`);
      await visit.sees('#workers', new RegExp(`replaces worker ${leader}\\s`));
      await visit.sees('#leader', new RegExp(`^worker [^${leader}]$`));
      await visit.sees('#together', /^60,000\.00 EUR$/);
      await visit.sees('#moved', /^The same as before \d+ transfers\./);
      await visit.sees('#nights', /^One for each night\./);
    },
    SLOW_MS,
  );

  hasNoErrors(visit);
});
