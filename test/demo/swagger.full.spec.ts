// What a new user does after `npm start`, in a real browser: pay from the Swagger page, find the lock, and retry.
import { spawn, type ChildProcess } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { createServer, type IncomingMessage, type ServerResponse } from 'node:http';
import type { AddressInfo } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { json } from 'node:stream/consumers';

import type { Browser, Page } from 'playwright-core';

import { buildApplication, REPOSITORY } from '../../scripts/prepare.mjs';
import { startBrowser } from '../support/servers/browser.js';
import { describeWithServers } from '../support/servers/index.js';
import { COMPILE_TIMEOUT_MS } from './demo-run.js';

const INVOICE = 'GTC/2025/0003';
const SLOW_MS = 240_000;

describeWithServers(['chromium'], 'the billing application after npm start', () => {
  const folder = mkdtempSync(join(tmpdir(), 'billing-'));
  /** Responds only when the test says so. Until then, the payment holds its lock. */
  const gateway = createServer();
  let application: ChildProcess;
  let exited: Promise<unknown>;
  let browser: Browser;
  let url: string;

  beforeAll(async () => {
    buildApplication();
    await once(gateway.listen(0, '127.0.0.1'), 'listening');
    const env = {
      PATH: process.env['PATH'],
      PORT: '0',
      GATEWAY_URL: `http://127.0.0.1:${(gateway.address() as AddressInfo).port}`,
      GATEWAY_TIMEOUT_MS: String(SLOW_MS),
      LOCK_TTL_MS: '60000',
    };
    application = spawn(process.execPath, [join(REPOSITORY, 'scripts/start.mjs')], {
      cwd: folder,
      env,
      stdio: ['ignore', 'pipe', 'inherit'],
    });
    exited = once(application, 'close');
    url = await addressOf(application);
    browser = await startBrowser();
  }, 2 * COMPILE_TIMEOUT_MS);

  afterAll(async () => {
    await browser?.close();
    gateway.close().closeAllConnections();
    application?.kill('SIGTERM');
    await exited;
    rmSync(folder, { recursive: true });
  });

  async function open(path: string): Promise<Page> {
    const page = await browser.newPage();
    page.setDefaultTimeout(SLOW_MS / 2);
    await page.goto(url + path);
    return page;
  }

  it(
    'takes a payment from the Swagger page, shows its lock under the plain id, and replays it',
    async () => {
      let charges = 0;
      gateway.on('request', () => (charges += 1));
      const swagger = await open('/');
      const form = swagger.locator('#operations-Invoices-PaymentsController_pay');
      const response = form.locator('.live-responses-table');
      const execute = () => form.getByRole('button', { name: 'Execute' }).click();
      await form.getByText('Pay an invoice').click();
      await form.getByRole('button', { name: 'Try it out' }).click();
      expect(await form.getByPlaceholder('id', { exact: true }).inputValue()).toBe(INVOICE);
      await form.getByPlaceholder('Idempotency-Key').fill('first-try');

      const charging = once(gateway, 'request') as Promise<[IncomingMessage, ServerResponse]>;
      await execute();
      const [request, reply] = await charging;
      const charge = (await json(request)) as { fencingToken: number };
      expect(charge).toMatchObject({ invoiceId: INVOICE, amountMinor: '557964', currency: 'KWD' });

      const dashboard = await open('/locks');
      const rows = dashboard.locator('#rows');
      await rows.getByText('exchange rates').first().waitFor();
      await dashboard.locator('#find').fill(INVOICE);
      await rows.getByText('exchange rates').first().waitFor({ state: 'hidden' });
      await rows.getByTitle(`invoice:${INVOICE}`).first().click();
      await dashboard.locator('#detail').getByText(String(charge.fencingToken)).first().waitFor();

      reply.writeHead(201).end();
      const receipt = await response.locator('.highlight-code pre').innerText();
      expect(JSON.parse(receipt)).toMatchObject({ invoiceId: INVOICE, amount: '557.964 KWD' });
      expect(await response.innerText()).not.toContain('idempotent-replayed');

      await execute();
      await response.getByText('idempotent-replayed: true').waitFor();
      expect(await response.locator('.response .response-col_status').innerText()).toBe('201');
      expect([await response.locator('.highlight-code pre').innerText(), charges]).toEqual([receipt, 1]);
    },
    SLOW_MS,
  );
});

/** Reads the address from the application's log. */
function addressOf(application: ChildProcess): Promise<string> {
  return new Promise((resolve, reject) => {
    let log = '';
    application.stdout?.on('data', (chunk) => {
      log += String(chunk);
      const [, address] = /Swagger is at (\S+)\/api/.exec(log) ?? [];
      if (address) resolve(address);
    });
    application.once('close', () => reject(new Error(`The application ended early:\n${log}`)));
  });
}
