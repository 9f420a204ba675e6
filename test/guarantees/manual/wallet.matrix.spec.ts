// Runs the code of docs/payments/wallet.md on two replicas.
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';

import { IdempotencyService } from 'nestjs-distributed-lock';
import { createLockTables } from 'nestjs-distributed-lock/typeorm';
import type { DataSource } from 'typeorm';

import { REPOSITORY } from '../../architecture/repository-files.js';
import { describeOnDatabases } from '../../support/databases.js';
import { deferred } from '../../support/deferred.js';
import { until } from '../../support/eventually.js';
import { Opened } from '../../support/opened.js';
import { codeBelow } from './section-code.js';
import { type CrashPoint, type Recipe, startReplica } from './wallet-replica.js';

type Replica = Awaited<ReturnType<typeof startReplica>>;

const RUNNER = join(REPOSITORY, 'test/support/processes/run-typescript.mjs');
const CRASH = `import { payAndCrash } from '../../test/guarantees/manual/wallet-replica.js';
  import * as recipe from './recipe.js';
  await payAndCrash(recipe, process.argv[2], process.argv[3]);`;

const DEBIT = { invoiceId: 1, requestId: 'a', walletId: 1, cents: 60 };
const NOTHING_BOOKED = { balances: [100, 100], paid: [], debits: [] };
const BOOKED_ONCE = { balances: [40, 100], paid: [1], debits: [DEBIT] };

/** Awaits the call. Returns `'ok'`, or the code or the message of its error. */
const outcomeOf = (call: Promise<unknown>) =>
  call.then(
    () => 'ok',
    (error: { code?: string; message: string }) => error.code ?? error.message,
  );

describeOnDatabases(['postgres'], 'paying an invoice from a wallet', (start) => {
  const opened = new Opened();
  let folder: string, recipe: Recipe, url: string, admin: DataSource, one: Replica, two: Replica;

  beforeAll(async () => {
    mkdirSync(join(REPOSITORY, '.cache'), { recursive: true });
    folder = mkdtempSync(join(REPOSITORY, '.cache/recipe-'));
    const code = codeBelow('docs/payments/wallet.md', 'Pay an invoice from a wallet');
    writeFileSync(join(folder, 'recipe.ts'), code);
    writeFileSync(join(folder, 'crash.ts'), CRASH);
    recipe = await import(join(folder, 'recipe.ts'));
  });
  afterAll(() => rmSync(folder, { recursive: true }));

  // Two wallets have 100 cents each. The invoices 1 and 2 are for 60 cents, and both belong to wallet 1.
  beforeEach(async () => {
    const { Wallet, Invoice, Debit } = recipe;
    const database = opened.server(await start());
    url = database.place;
    admin = await database.connect({ entities: [Wallet, Invoice, Debit], synchronize: true });
    await admin.transaction(({ queryRunner }) => createLockTables(queryRunner!));
    for (const id of [1, 2]) {
      await admin.manager.insert(Wallet, { id, cents: 100 });
      await admin.manager.insert(Invoice, { id, walletId: 1, cents: 60, status: 'OPEN' });
    }
    [one, two] = [await replica(), await replica()];
  });

  async function replica(waitMs?: number) {
    const started = await startReplica(recipe, url, waitMs);
    opened.atEnd(() => started.app.close());
    return started;
  }

  async function books() {
    const wallets = await admin.manager.find(recipe.Wallet, { order: { id: 'ASC' } });
    const paid = await admin.manager.find(recipe.Invoice, {
      where: { status: 'PAID' },
      order: { id: 'ASC' },
    });
    const debits = await admin.manager.find(recipe.Debit, { order: { invoiceId: 'ASC' } });
    return { balances: wallets.map(({ cents }) => cents), paid: paid.map(({ id }) => id), debits };
  }

  /** Starts to pay invoice 1 on the first replica, and pauses that call once it has first read such a row. */
  async function pausedAfterReading(row: 'Invoice' | 'Wallet') {
    const [paused, resumed] = [deferred(), deferred()];
    one.db.subscribers.push({
      listenTo: () => recipe[row],
      afterLoad: () => (paused.resolve(), resumed.promise),
    });
    opened.atEnd(async () => resumed.resolve());
    const outcome = outcomeOf(one.payments.pay(1, 'a'));
    await paused.promise;
    return { resume: () => (resumed.resolve(), outcome) };
  }

  const changeInvoice = (values: { walletId?: number; cents?: number; status?: string }) =>
    two.locks.withLock('invoice:1', () => two.db.manager.update(recipe.Invoice, { id: 1 }, values));

  /** Expires leases in the store. Their owner does not notice. */
  const expireLocks = (pattern: string) =>
    admin.query(`UPDATE lock_lease SET expires_at = now() - interval '1 second' WHERE key LIKE $1`, [
      pattern,
    ]);
  const expireClaims = () =>
    admin.query(
      `UPDATE idempotency_record SET leased_until = now() - interval '1 second' WHERE state = 'running'`,
    );

  describe('beside another writer', () => {
    it('lets a second invoice of the wallet wait, and then see the new balance', async () => {
      const first = await pausedAfterReading('Wallet');
      const second = outcomeOf(two.payments.pay(2, 'b'));
      await until('the second payment has its invoice', async () =>
        Boolean((await two.locks.show('invoice:2')).holder),
      );

      expect([await first.resume(), await second]).toEqual(['ok', 'Not enough money']);
      expect(await books()).toEqual(BOOKED_ONCE);
    });

    it('rejects the call if another request has paid since its first read', async () => {
      await changeInvoice({ cents: 30 });
      const late = await pausedAfterReading('Invoice');
      await two.payments.pay(1, 'b');

      expect(await late.resume()).toBe('Not open');
      expect(await books()).toMatchObject({ balances: [70, 100], debits: [{ requestId: 'b' }] });
    });

    it('debits the amount that the invoice has under the lock', async () => {
      const payment = await pausedAfterReading('Invoice');
      await changeInvoice({ cents: 75 });

      expect(await payment.resume()).toBe('ok');
      expect(await books()).toMatchObject({ balances: [25, 100], debits: [{ cents: 75 }] });
    });

    it('books nothing if the wallet has changed since the first read, and the retry uses the new one', async () => {
      const payment = await pausedAfterReading('Invoice');
      await changeInvoice({ walletId: 2 });

      expect([await payment.resume(), await books()]).toEqual(['Other wallet', NOTHING_BOOKED]);
      await two.payments.pay(1, 'a');
      expect(await books()).toEqual({ balances: [100, 40], paid: [1], debits: [{ ...DEBIT, walletId: 2 }] });
    });

    it('neither deadlocks nor loses an update beside writers that list the wallet first', async () => {
      const topUp = ({ locks, db }: Replica, invoiceId: number) =>
        locks.withLock(['wallet:1', `invoice:${invoiceId}`], async () => {
          const wallet = await db.manager.findOneByOrFail(recipe.Wallet, { id: 1 });
          wallet.cents += 7;
          await db.manager.save(wallet);
        });
      const ids = [11, 12, 13, 14, 15, 16, 17, 18, 19, 20];
      const invoices = ids.map((id) => ({ id, walletId: 1, cents: 10, status: 'OPEN' }));
      await admin.manager.insert(recipe.Invoice, invoices);

      await Promise.all(
        ids.flatMap((id) => {
          const [payer, other] = id % 2 ? [one, two] : [two, one];
          return [payer.payments.pay(id, 'a'), topUp(other, id)];
        }),
      );

      expect(await books()).toMatchObject({ balances: [70, 100], paid: ids });
    });

    it('reports not-started while the wallet stays busy, and books the retry', async () => {
      const { payments } = await replica(0);
      const wallet = await two.locks.acquire('wallet:1');
      await expect(payments.pay(1, 'a')).rejects.toMatchObject({
        code: 'LOCK_TIMEOUT',
        outcome: 'not-started',
      });
      await wallet.release();

      expect([await outcomeOf(payments.pay(1, 'a')), await books()]).toEqual(['ok', BOOKED_ONCE]);
    });

    it('times out a writer that holds the wallet and then asks for the invoice', async () => {
      const wallet = await two.locks.acquire('wallet:1');
      const payment = outcomeOf(one.payments.pay(1, 'a'));
      await until('the payment has its invoice', async () =>
        Boolean((await two.locks.show('invoice:1')).holder),
      );

      const nested = await outcomeOf(two.locks.withLock('invoice:1', { waitMs: 200 }, () => undefined));
      await wallet.release();

      expect([nested, await payment, await books()]).toEqual(['LOCK_TIMEOUT', 'ok', BOOKED_ONCE]);
    });
  });

  describe('with a retry', () => {
    it('gives duplicates on two replicas one debit', async () => {
      expect(await Promise.all([one, two].map(({ payments }) => payments.pay(1, 'a')))).toEqual([
        DEBIT,
        DEBIT,
      ]);
      expect(await books()).toEqual(BOOKED_ONCE);
    });

    it('debits nothing once its record is gone, even if the invoice is open again with another wallet', async () => {
      await one.payments.pay(1, 'a');
      await changeInvoice({ status: 'OPEN', walletId: 2 });
      expect(await two.app.get(IdempotencyService).forget('debit:1:a')).toBe('forgotten');

      expect(await two.payments.pay(1, 'a')).toEqual(DEBIT);
      expect(await books()).toEqual({ ...BOOKED_ONCE, paid: [] });
    });

    it.each<[CrashPoint, object]>([
      ['beforeTransactionCommit', NOTHING_BOOKED],
      ['afterTransactionCommit', BOOKED_ONCE],
    ])('debits once after a kill at %s', async (point, afterCrash) => {
      const child = spawn(process.execPath, [RUNNER, join(folder, 'crash.ts'), url, point], {
        stdio: ['ignore', 'ignore', 'inherit'],
      });
      expect(await once(child, 'close')).toEqual([null, 'SIGKILL']);
      expect(await books()).toEqual(afterCrash);
      await Promise.all([expireLocks('%'), expireClaims()]);

      expect(await two.payments.pay(1, 'a')).toEqual(DEBIT);
      expect(await books()).toEqual(BOOKED_ONCE);
    });
  });

  describe('if a paused owner resumes', () => {
    it('rejects its rows after another invoice was paid from the wallet', async () => {
      const stale = await pausedAfterReading('Wallet');
      await expireLocks('%wallet:1');
      await two.payments.pay(2, 'b');

      expect(await stale.resume()).toBe('FENCED_OUT');
      expect(await books()).toMatchObject({ balances: [40, 100], paid: [2], debits: [{ invoiceId: 2 }] });
    });

    it('rejects its rows after the invoice was paid from another wallet', async () => {
      const stale = await pausedAfterReading('Wallet');
      await expireLocks('%invoice:1');
      await changeInvoice({ walletId: 2 });
      await two.payments.pay(1, 'b');

      expect(await stale.resume()).toBe('FENCED_OUT');
      expect(await books()).toMatchObject({ balances: [100, 40], paid: [1], debits: [{ requestId: 'b' }] });
    });

    it('keeps the debit of the retry that has taken over', async () => {
      const stale = await pausedAfterReading('Wallet');
      await Promise.all([expireLocks('%'), expireClaims()]);
      await two.payments.pay(1, 'a');
      await two.locks.withLock('wallet:1', () =>
        two.db.manager.increment(recipe.Wallet, { id: 1 }, 'cents', 5),
      );

      expect(await stale.resume()).toBe('ok'); // its caller gets the retry's stored result
      expect(await books()).toEqual({ ...BOOKED_ONCE, balances: [45, 100] });
    });
  });
});
