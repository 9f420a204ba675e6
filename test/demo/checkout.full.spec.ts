// A customer pays on the page of the mock provider, in a real browser.
import { spawn, type ChildProcess } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

import type { Browser, Page } from 'playwright-core';

import { buildApplication, REPOSITORY } from '../../scripts/prepare.mjs';
import { eventually } from '../support/eventually.js';
import { startBrowser } from '../support/servers/browser.js';
import { describeWithServers } from '../support/servers/index.js';
import { COMPILE_TIMEOUT_MS, SAMPLE } from './demo-run.js';

const SLOW_MS = 240_000;

describeWithServers(['chromium'], 'the hosted checkout', () => {
  const folder = mkdtempSync(join(tmpdir(), 'billing-'));
  let application: ChildProcess;
  let exited: Promise<unknown>;
  let browser: Browser;
  let url: string;
  let log = '';

  beforeAll(async () => {
    buildApplication();
    const env = { SAMPLE_INVOICES: SAMPLE, PORT: '0', NO_COLOR: '1', GATEWAY_TIMEOUT_MS: '60000' };
    application = spawn(process.execPath, [join(REPOSITORY, 'dist/apps/demo-billing/main.js')], {
      cwd: folder,
      env,
    });
    for (const stream of [application.stdout, application.stderr])
      stream?.on('data', (chunk) => (log += String(chunk)));
    exited = once(application, 'close');
    await eventually(() => expect(log).toContain('Swagger is at'), SLOW_MS);
    url = /Swagger is at (\S+)\/api/.exec(log)![1]!;
    browser = await startBrowser();
  }, 2 * COMPILE_TIMEOUT_MS);

  afterAll(async () => {
    await browser?.close();
    application?.kill('SIGTERM');
    await exited;
    rmSync(folder, { recursive: true });
  });

  async function api(invoice: string, action = '', key = '') {
    const headers = { 'X-Tenant': 'Gulf Trading Co.', 'Idempotency-Key': key };
    const response = await fetch(`${url}/invoices/${encodeURIComponent(invoice)}${action}`, {
      headers,
      method: action ? 'POST' : 'GET',
    });
    return response.json();
  }

  async function openCheckout(invoice: string, key: string) {
    const checkout = await api(invoice, '/checkouts', key);
    const page = await browser.newPage();
    page.setDefaultTimeout(SLOW_MS / 2);
    await page.goto(checkout.url);
    const atProvider = async () =>
      (await fetch(new URL(`/payments?reference=${checkout.id}`, checkout.url))).json();
    return { page, atProvider };
  }

  async function click(page: Page, button: string, heading: string): Promise<void> {
    await page.getByRole('button', { name: button, exact: true }).click();
    await page.getByRole('heading', { name: heading, exact: true }).waitFor();
  }

  it(
    'books a paid checkout once, however often its return page is loaded',
    async () => {
      const { page, atProvider } = await openCheckout('GTC/2025/0003', 'form');
      expect(await page.getByRole('heading').innerText()).toBe('Mock checkout: 557.964 KWD');
      await click(page, 'Pay', 'Paid');
      const booked = await api('GTC/2025/0003');
      await page.reload();
      expect(await atProvider()).toMatchObject([{ state: 'paid', id: booked.chargeId }]);
      expect(await api('GTC/2025/0003')).toEqual({ ...booked, status: 'SETTLED' });
    },
    SLOW_MS,
  );

  it(
    'tells a customer why the payment has failed, and leads to another try',
    async () => {
      const { page } = await openCheckout('GTC/2025/0015', 'form');
      await click(page, 'Decline the card', 'Not paid');
      expect(await page.locator('body').innerText()).toContain('The card was declined.');
      await page.getByRole('button', { name: 'Try again' }).click();
      await click(page, 'Pay', 'Paid');
      await eventually(() =>
        expect(log).toMatch(/0015: PENDING.*0015: FAILED.*0015: PENDING.*0015: SUCCEEDED/s),
      );
    },
    SLOW_MS,
  );

  it(
    'lets a customer start again after a decline and after an abandoned checkout, whose tab can no longer pay',
    async () => {
      const invoice = 'GTC/2025/0009';
      const declined = await openCheckout(invoice, 'first');
      await click(declined.page, 'Decline the card', 'Not paid');
      const abandoned = await openCheckout(invoice, 'second');
      const paid = await openCheckout(invoice, 'third');
      await click(paid.page, 'Pay', 'Paid');
      await click(abandoned.page, 'Pay', 'Not paid');

      const { status, chargeId } = await api(invoice);
      const payments = await Promise.all([declined, abandoned, paid].map(({ atProvider }) => atProvider()));
      expect(payments.flat()).toMatchObject([
        { state: 'failed' },
        { state: 'failed' },
        { state: 'paid', id: chargeId },
      ]);
      expect([status, await (await fetch(`${url}/payments/problems`)).json()]).toEqual(['SETTLED', []]);
      expect(log).not.toMatch(/WARN|ERROR/);
    },
    SLOW_MS,
  );
});
