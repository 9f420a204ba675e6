/* What becomes of the markers of the payment guide's transactions when the command line settles their call. */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';

import { DistributedLockModule } from 'nestjs-distributed-lock';
import { createLockTables } from 'nestjs-distributed-lock/typeorm';
import type { DataSource } from 'typeorm';

import { REPOSITORY } from '../../architecture/repository-files.js';
import {
  type DatabaseKind,
  databases,
  describeOnDatabases,
  describeOnEachDialect,
} from '../../support/databases.js';
import { runCommand } from '../../support/processes/command-line.js';
import { exportsOf } from '../idempotency/payments/recipe-files.js';
import { afterTest, boot, told, UNFINISHED } from '../idempotency/payments/shop.js';

const DAY_MS = 86_400_000;
const CENTURY = 36_500;

async function createTables(db: DataSource): Promise<void> {
  await createLockTables(db);
  await createLockTables(db, { only: 'journal' });
}

/** Leaves two payments unfinished, without recoveries. @param otherStore default: the application's database */
async function stuckPayments(kind: DatabaseKind, otherStore?: string) {
  const { BillingService, Invoice, PaymentGateway } = await exportsOf('docs/payments/guide.md', (code) =>
    /@Entity|@Injectable/.test(code) ? code.replace('recover: true', `retentionMs: ${3 * DAY_MS}`) : '',
  );
  const storeOf = ({ options }: DataSource) =>
    otherStore ??
    (options as { url?: string }).url?.replace('mariadb:', 'mysql:') ??
    `sqlite:${String(options.database)}`;
  const { app, db, calls } = await boot({
    kind,
    entities: [Invoice],
    async seed(db) {
      await createTables(db);
      for (const amount of [100, 200]) await db.manager.insert(Invoice, { amount, status: 'OPEN' });
    },
    lockModule: (db) => DistributedLockModule.forRoot({ store: storeOf(db), namespace: 'shop' }),
    providers: [
      BillingService,
      { provide: PaymentGateway, useValue: { charge: () => Promise.reject(new Error('timeout')) } },
    ],
  });
  for (const id of [1, 2])
    expect(await told(app.get(BillingService).pay(id, 'r', 'tok_visa'))).toBe(UNFINISHED);
  const markers = () =>
    db.query<{ body: unknown; expires_at?: unknown; expires_at_us?: unknown }[]>(
      "SELECT * FROM idempotency_record WHERE body LIKE '%amount%' ORDER BY body",
    );
  return {
    db,
    markers,
    daysLeft: async () =>
      (await markers()).map((row) =>
        Math.round((Number(row.expires_at ?? Number(row.expires_at_us) / 1_000) - Date.now()) / DAY_MS),
      ),
    async settle(command: string, ...flags: string[]) {
      const { key, revision } = (await calls.unfinished()).find(({ key }) => key === 'payment:1:r')!;
      const common = ['--namespace', 'shop', '--revision', revision, '--reason', 'by hand', '--confirm'];
      const { code, said, complained } = await runCommand([command, key, ...flags, ...common], storeOf(db));
      expect([code, complained]).toEqual([0, '']);
      return said;
    },
  };
}

describeOnEachDialect('The markers in the table of the records', (_start, _dialect, kind) => {
  it('have no card, and expire only once their own call is resolved', async () => {
    const { markers, daysLeft, settle } = await stuckPayments(kind);
    expect((await markers()).map(({ body }) => String(body)).join()).not.toContain('tok_visa');
    await settle('resolve-step', '--step', 'charge', '--no-effect');
    await settle('forget');
    expect(await daysLeft()).toEqual([CENTURY, CENTURY]);
    const said = await settle('resolve', '--result', 'null');
    expect(await daysLeft()).toEqual([3, CENTURY]);
    expect(said).toContain('in this database expire in');
  });
});

describeOnDatabases(['postgres'], 'The command resolve', () => {
  it('keeps the markers if the journal entry stays open', async () => {
    const { db, daysLeft, settle } = await stuckPayments('postgres');
    await db.query(`CREATE FUNCTION fail() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN RAISE 'disk full'; END$$;
      CREATE TRIGGER stays_open BEFORE UPDATE ON idempotency_record_journal
        FOR EACH ROW WHEN (NEW.due_at_us IS NULL) EXECUTE FUNCTION fail()`);
    expect(await settle('resolve', '--result', 'null')).toContain('A replica will');
    expect(await daysLeft()).toEqual([CENTURY, CENTURY]);
  });

  it('says that it cannot reach another database, and how to let the markers expire there', async () => {
    const records = await databases.postgres.start();
    afterTest(() => records.stop());
    await createTables(await records.connect());
    const { db, daysLeft, settle } = await stuckPayments('postgres', records.place);
    const said = await settle('resolve', '--result', 'null');
    expect([said, await daysLeft()]).toEqual([expect.stringContaining('do not expire'), [CENTURY, CENTURY]]);

    const page = readFileSync(join(REPOSITORY, 'docs/reference/command-line.md'), 'utf8');
    await db.query(/^UPDATE .*?;/ms.exec(page)![0].replace('PREFIX', /begin with "(.+?)"/.exec(said)![1]!));
    expect(await daysLeft()).toEqual([1, CENTURY]);
  });
});
