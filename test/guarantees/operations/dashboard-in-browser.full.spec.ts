import { spawn, type ChildProcess } from 'node:child_process';
import { join } from 'node:path';

import type { INestApplication } from '@nestjs/common';
import { Module, UnauthorizedException } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { TypeOrmModule } from '@nestjs/typeorm';
import helmet from 'helmet';
import type { Browser, Page } from 'playwright-core';
import { DataSource } from 'typeorm';

import { DistributedLockModule, LockService, type Lease } from 'nestjs-distributed-lock';
import { LockDashboardModule } from 'nestjs-distributed-lock/dashboard';
import {
  createLockTables,
  DistributedLockTypeOrmModule,
  guardDataSource,
} from 'nestjs-distributed-lock/typeorm';

import { REPOSITORY } from '../../architecture/repository-files.js';
import type { StuckHolderOrder } from './stuck-holder-process.js';
import { databases, type TestDatabase } from '../../support/databases.js';
import { eventually } from '../../support/eventually.js';
import { Invoice, InvoiceLine, Label } from '../../support/invoices.js';
import { startBrowser } from '../../support/servers/browser.js';
import { describeWithServers, startRedis, type RedisServer } from '../../support/servers/index.js';
import { lockStoreAt } from '../../support/store-places.js';

const RUNNER = join(REPOSITORY, 'test/support/processes/run-typescript.mjs');
const HOLDER = join(REPOSITORY, 'test/guarantees/operations/stuck-holder-process.ts');
const SLOW_MS = 240_000;

/** Another process, `billing-1`, that holds invoices and hangs. */
class StuckHolder {
  #output = '';
  readonly #child: ChildProcess;

  constructor(order: StuckHolderOrder) {
    const stdio = ['pipe', 'pipe', 'inherit'] as const;
    this.#child = spawn(process.execPath, [RUNNER, HOLDER, JSON.stringify(order)], { stdio: [...stdio] });
    this.#child.stdout?.on('data', (chunk: Buffer) => (this.#output += chunk.toString()));
  }

  says(text: string | RegExp): Promise<void> {
    return eventually(() => expect(this.#output).toMatch(text), SLOW_MS / 2);
  }

  send(order: string): void {
    this.#child.stdin?.write(`${order}\n`);
  }

  /** After `stop`. */
  goOn(): void {
    this.#child.kill('SIGCONT');
  }

  kill(): void {
    this.#child.kill('SIGKILL');
  }
}

let browser: Browser;
beforeAll(async () => {
  browser = await startBrowser();
}, SLOW_MS);
afterAll(() => browser?.close());

/** A page that shows the locks of `billing-1`. It is served by another process, `office`. */
class Office {
  holder!: StuckHolder;
  page!: Page;
  locks!: LockService;
  readonly complaints: string[] = [];
  isSignedIn = true;
  #app!: INestApplication;
  #database!: TestDatabase;

  /** @param store SQLite if it is missing */
  async open(invoices: StuckHolderOrder['invoices'], store?: string): Promise<void> {
    const database = await databases.sqlite.start();
    this.#database = database;
    const entities = [Invoice, InvoiceLine, Label];
    const source = await database.connect({ entities, synchronize: true });
    await createLockTables(source);
    await source.getRepository(Invoice).insert(Object.keys(invoices).map((id) => ({ id })));
    await source.destroy();
    const place = store ?? database.place;
    this.holder = new StuckHolder({ store: place, database: database.place, invoices });

    @Module({
      imports: [
        TypeOrmModule.forRoot({ ...database.source({ entities }).options, retryAttempts: 0 }),
        DistributedLockModule.forRoot({ store: lockStoreAt({ place }), namespace: 'shop', name: 'office' }),
        DistributedLockTypeOrmModule.forRoot(),
        LockDashboardModule.forRoot({ guards: [{ canActivate: () => true }], allowRelease: true }),
      ],
    })
    class OfficeModule {}
    this.#app = await NestFactory.create(OfficeModule, { logger: ['error'] });
    this.#app.use(helmet());
    this.#app.useGlobalGuards({
      canActivate: () => this.isSignedIn || Promise.reject(new UnauthorizedException()),
    });
    await this.#app.listen(0, '127.0.0.1');
    this.locks = this.#app.get(LockService);

    this.page = await browser.newPage({ locale: 'en-GB' });
    this.page.on('console', (message) => this.complaints.push(message.text()));
    this.page.on('pageerror', (error) => this.complaints.push(String(error)));
    await this.page.goto(`${await this.#app.getUrl()}/locks`);
    await this.holder.says('holding');
  }

  async close(): Promise<void> {
    this.holder?.kill();
    await this.page?.close();
    await this.#app?.close();
    await this.#database?.stop();
  }

  pay(lease: Lease): Promise<unknown> {
    const invoices = this.#app.get(DataSource).getRepository(Invoice);
    return lease.run(() => invoices.update({ id: lease.key.slice(-2) }, { paid: 1 }));
  }

  /** Another replica in observing mode writes twice without a lock. */
  async writeUnlocked(work: () => Promise<void>): Promise<void> {
    const source = await this.#database.connect({ entities: [Invoice, InvoiceLine, Label] });
    const locks = new LockService({
      stores: { default: lockStoreAt({ place: this.#database.place }) },
      namespace: 'shop',
    });
    guardDataSource(source, locks, { mode: 'observe' });
    try {
      for (const paid of [1, 2]) await source.getRepository(Invoice).update('42', { paid });
      await work();
    } finally {
      await locks.close(0);
      await source.destroy();
    }
  }

  async openReleaseDialog(key: string): Promise<Lease> {
    const lease = await this.locks.acquire(key, { ttlMs: 600_000 });
    await this.page.locator('#find').fill(key);
    await this.page.locator('#rows').getByTitle(key).click();
    await this.shows('#detail-key', new RegExp(key));
    await this.page.getByRole('button', { name: 'Force release…' }).click();
    return lease;
  }

  shown(selector: string): Promise<string> {
    return this.page.locator(selector).innerText();
  }

  shows(selector: string, text: RegExp): Promise<void> {
    return eventually(async () => expect(await this.shown(selector)).toMatch(text));
  }
}

function showsStaleWrites(office: Office): void {
  it(
    'shows that a stopped holder no longer renews, and then who made a stale write, and who had taken over',
    async () => {
      const { holder, page, locks } = office;
      await office.shows('#rows', /invoice:42\s+billing-1/);
      holder.send('stop');
      await office.shows('h1', /^billing-1 stopped renewing while holding invoice:42\.$/);
      expect(await office.shown('#verdict p')).toMatch(
        /^The lock expires in \d s\..* its stale writes are rejected\.$/,
      );

      const successor = await locks.acquire('invoice:42', { waitMs: 60_000 });
      await office.pay(successor);
      holder.goOn();
      holder.send('write 42');
      await holder.says('42 LEASE_LOST');
      await office.shows('#side', /^Stale writes rejected\s+1\n/);
      const drawn = await page.locator('#side .relay').getAttribute('aria-label');
      expect(drawn).toBe('billing-1 tried to save Invoice after office had taken over. Rejected.');
      await successor.release();
      await office.shows('h1', /^Nothing is stuck\.$/);
      expect(await office.shown('#verdict p')).toMatch(/ 1 stale write was rejected/);
    },
    SLOW_MS,
  );
}

function hasNoErrors({ complaints }: Office): void {
  it('has made the browser complain about nothing, under the rules of helmet', () => {
    expect(complaints).toEqual([]);
  });
}

describeWithServers(['chromium'], 'The page, with locks in a SQLite file', () => {
  const office = new Office();
  beforeAll(() => office.open({ 42: 4_000 }), SLOW_MS);
  afterAll(() => office.close());

  showsStaleWrites(office);
  it('lists the guard violations of another replica, with count, call site and fix', () =>
    office.writeUnlocked(() =>
      office.shows('.violations', /^Invoice: update\(\)\s+2\n[^]*writeUnlocked[^]*Fix: Put @Locked/),
    ));
  it('shows that the idempotency records were lost', async () => {
    office.locks.runtime.inspector.noteRecordLoss();
    await office.shows('#side', /Idempotency records lost\s+Detected .* ago/i);
  });
  hasNoErrors(office);
});

describeWithServers(['redis', 'chromium'], 'The page, with locks on Redis', () => {
  const office = new Office();
  let server: RedisServer;
  beforeAll(async () => {
    server = await startRedis();
    await office.open({ 42: 4_000, 43: 600_000 }, server.url);
  }, SLOW_MS);
  afterAll(async () => {
    await office.close();
    await server?.stop();
  });

  showsStaleWrites(office);

  it(
    'is used with the keyboard while it changes, shows keys as text, and fits on a phone',
    async () => {
      const { page, locks } = office;
      const note = await locks.acquire('note:<img src=x onerror=alert(1)>');
      await office.shows('#rows', /note:<img src=x onerror=alert\(1\)>\s+office/);
      const focused = () => page.evaluate<string>('document.activeElement.textContent');
      await page.keyboard.press('/');
      await page.keyboard.press('ArrowDown');
      const heldFor = await office.shown('#rows .for >> nth=0');
      expect(await focused()).toBe('invoice:43');
      await eventually(async () => expect(await office.shown('#rows .for >> nth=0')).not.toBe(heldFor));
      expect(await focused()).toBe('invoice:43');
      await page.keyboard.press('Enter');
      await office.shows('#detail', /^invoice:43\s[^]*No renewal is overdue\./);
      expect(await focused()).toBe('invoice:43');
      await page.setViewportSize({ width: 360, height: 740 });
      expect(await page.evaluate('document.documentElement.scrollWidth')).toBe(360);
      await page.setViewportSize({ width: 390, height: 4_000 }); // what is open covers the page, however short it is
      expect(await page.locator('#detail').boundingBox()).toMatchObject({ width: 390, height: 4_000 });
      await page.setViewportSize({ width: 360, height: 740 });
      await page.keyboard.press('Escape');
      await eventually(async () => expect(await page.locator('#detail').isVisible()).toBe(false));
      expect(await focused()).toBe('invoice:43');
      expect(await page.evaluate('document.documentElement.scrollWidth')).toBe(360);
      await page.setViewportSize({ width: 1280, height: 720 });
      await note.release();
    },
    SLOW_MS,
  );

  it(
    'opens the lock of a pasted line of the log, and frees it: the old holder is rejected, and its successor writes',
    async () => {
      const { holder, page, locks } = office;
      const rejection = await locks.acquire('invoice:43', { waitMs: 0 }).then(
        () => '',
        (error: Error) => error.message,
      );
      const waiting = locks.acquire('invoice:43', { waitMs: 60_000 });
      waiting.catch(() => undefined);
      await page.locator('#find').fill(`ERROR [Billing] ${rejection}`);
      await page.locator('#find').dispatchEvent('paste');
      await office.shows(
        '#detail',
        /^invoice:43\s[^]*Held by billing-1 for \d[^]*Waiting\s+office[^]*Taken at\s+.*\d\d:\d\d:\d\d [A-Z][^]*Stale writes\s+to Invoice/,
      );

      await page.getByRole('button', { name: 'Force release…' }).click();
      expect(await office.shown('dialog')).toMatch(
        /What billing-1 still writes to Invoice or InvoiceLine is rejected\.\nThe waiting caller gets the lock\./,
      );
      await page.keyboard.type('it hangs');
      await page.keyboard.press('Enter');
      await office.shows('#note', /^invoice:43 is released\. billing-1 has lost it, /);

      const successor = await waiting;
      holder.send('write 43');
      await holder.says('43 FENCED_OUT');
      await office.pay(successor);
      await office.shows('#detail', /Held by office[^]*Force-released: billing-1 lost it\. it hangs/);
      await successor.release();
      await office.shows('#detail', /It is not held\. The next caller gets it at once\./);
    },
    SLOW_MS,
  );

  it('withdraws the release dialog when the holder releases the lock', async () => {
    const lease = await office.openReleaseDialog('report:1');
    await lease.release();
    await office.shows('dialog', /^Nothing to release\s+office no longer holds report:1\./);
    await office.page.keyboard.press('Enter');
    await office.page.locator('dialog').waitFor({ state: 'hidden' });
  });

  hasNoErrors(office);

  it('does not report a lock as free when a guard has rejected the release', async () => {
    const lease = await office.openReleaseDialog('report:2');
    office.isSignedIn = false;
    await office.page.keyboard.type('it hangs');
    await office.page.keyboard.press('Enter');
    await office.shows('#note', /^The request failed with status 401\./);
    expect(await lease.release()).toBe('released');
  });
});
