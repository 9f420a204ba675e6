/* Follows the runbook's "After a restore", with the README's service and the payment guide's. */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';

import { Module, type Provider } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { TypeOrmModule } from '@nestjs/typeorm';
import { DistributedLockModule, type DistributedLockOptions } from 'nestjs-distributed-lock';
import { createLockTables, DistributedLockTypeOrmModule } from 'nestjs-distributed-lock/typeorm';

import { REPOSITORY } from '../../architecture/repository-files.js';
import { databases, type TestDatabase, testDatabase } from '../../support/databases.js';
import { Opened } from '../../support/opened.js';
import { runCommand } from '../../support/processes/command-line.js';
import { runClient } from '../../support/servers/postgres-clients.js';
import { describeOnMySqlKin, describeWithServers, startRedis } from '../../support/servers/index.js';
import { startPostgresPair } from '../../support/servers/postgres-standby.js';
import { databaseAt } from '../../support/store-places.js';
import { KeyedProvider } from '../idempotency/payments/keyed-provider.js';
import { exportsOf } from '../idempotency/payments/recipe-files.js';

const STEPS = readFileSync(join(REPOSITORY, 'docs/production/runbook.md'), 'utf8').split(
  '## After a restore\n',
)[1];
const PAYMENTS = Array.from({ length: 25 }, (_, index) => `p${index}`);
const [KEPT, LOST] = [PAYMENTS.slice(0, 5), PAYMENTS.slice(5)];

/** The options that the runbook's second step sets. */
function recordsIn({ place }: TestDatabase): DistributedLockOptions {
  const [, group, option] = /set `(\w+)\.(\w+)` to your database's URL/.exec(STEPS!)!;
  return { [group!]: { [option!]: place } };
}

describeWithServers(['postgres', 'redis'], 'After the database has lost commits', () => {
  const opened = new Opened();
  let manual: Awaited<ReturnType<typeof exportsOf>>, store: string;

  const entities = () => [manual.Instalment, manual.Invoice, manual.Loan];
  const dump = ({ place }: TestDatabase): Buffer => runClient('pg_dump', ['--format=custom', place]);

  async function restore(backup: Buffer): Promise<TestDatabase> {
    const database = opened.server(await databases.postgres.start());
    runClient('pg_restore', ['--exit-on-error', `--dbname=${database.place}`], backup);
    return database;
  }

  async function query(database: TestDatabase, sql: string): Promise<unknown[]> {
    const db = await database.connect();
    return db.query<unknown[]>(sql).finally(() => db.destroy());
  }

  async function migrated(given?: TestDatabase): Promise<TestDatabase> {
    const database = opened.server(given ?? (await databases.postgres.start()));
    const db = await database.connect({ entities: entities(), synchronize: true });
    await createLockTables(db);
    await createLockTables(db, { only: 'journal' });
    await db.query(`INSERT INTO loan (id, paid) VALUES ('L', 0);
      INSERT INTO invoice (amount, status) VALUES (100, 'OPEN'), (200, 'OPEN')`);
    await db.destroy();
    return database;
  }

  /** Starts a replica with its locks in Redis, runs `work`, and stops the replica. */
  async function withReplica<T>(
    database: TestDatabase,
    options: DistributedLockOptions,
    providers: Provider[],
    work: (service: typeof manual) => Promise<T>,
  ): Promise<T> {
    @Module({
      imports: [
        TypeOrmModule.forRoot({ type: 'postgres', url: database.place, entities: entities() }),
        DistributedLockModule.forRoot({ store, namespace: 'shop', ...options }),
        DistributedLockTypeOrmModule.forRoot(),
      ],
      providers,
    })
    class Shop {}
    const app = await NestFactory.createApplicationContext(Shop, { logger: false, abortOnError: false });
    return work(app.get(providers[0] as never)).finally(() => app.close());
  }

  const book = (database: TestDatabase, payments: string[], options: DistributedLockOptions = {}) =>
    withReplica(database, options, [manual.LoansService], async (loans) => {
      for (const payment of payments) await loans.book('L', payment, 50);
      const sql =
        "SELECT paid, (SELECT max(token) FROM lock_fence WHERE key LIKE '%loan:L') AS token FROM loan";
      const [{ paid, token }] = (await query(database, sql)) as [{ paid: number; token: string }];
      return { paid, token: Number(token) };
    });

  async function expectBooked(database: TestDatabase, payments: string[]): Promise<void> {
    const sql = 'SELECT "paymentId", paid FROM instalment, loan ORDER BY instalment.id';
    expect(await query(database, sql)).toEqual(
      payments.map((paymentId) => ({ paymentId, paid: 50 * payments.length })),
    );
  }

  /** Runs `show`, and then the command with the revision that it has printed. */
  async function settle(key: string, settings: string[], ...command: string[]): Promise<void> {
    const { said } = await runCommand(['show', key, ...settings], store);
    const confirmation = [
      '--revision',
      /Revision:?\s+(\S+)/.exec(said)![1]!,
      '--reason',
      'restore',
      '--confirm',
    ];
    expect(await runCommand([...command, key, ...confirmation, ...settings], store)).toMatchObject({
      code: 0,
    });
  }

  beforeAll(async () => {
    const pick = (file: RegExp) => (code: string) => (file.test(code) ? code : '');
    manual = {
      ...(await exportsOf('README.md', pick(/^\/\/ src\/loans\.ts/))),
      ...(await exportsOf('docs/payments/guide.md', pick(/^\/\/ \S+(\.entity|gateway|\.service)\.ts/))),
    };
  });
  beforeEach(async () => void (store = opened.server(await startRedis()).url));

  it('books each repeated payment once after a restore, and leaves tokens and other namespaces alone', async () => {
    const [live, neighbour] = [await migrated(), await migrated()];
    await book(live, KEPT);
    const backup = dump(live);
    const before = await book(live, LOST);
    await book(neighbour, KEPT, { namespace: 'neighbour' });

    const restored = await restore(backup);
    await book(restored, LOST);
    await expectBooked(restored, KEPT); // without the steps, the records in Redis confirm the others

    const after = await book(restored, [...PAYMENTS, ...PAYMENTS], recordsIn(restored));
    await expectBooked(restored, PAYMENTS);
    expect(after.token).toBeGreaterThan(before.token);

    await query(neighbour, 'DELETE FROM instalment'); // so only a record can prevent a second booking
    expect(await book(neighbour, KEPT, { namespace: 'neighbour' })).toMatchObject({ paid: 250 });
  });

  it('books each repeated payment once after a failover to a lagging standby', async () => {
    const pair = await startPostgresPair();
    const database = await migrated(testDatabase(pair.url, () => pair.stop()));
    await book(database, KEPT);
    await pair.caughtUp();
    pair.link.refuseConnections();
    pair.link.cut();
    await book(database, LOST);
    await pair.killPrimary();
    await pair.promote();

    await book(database, LOST);
    await expectBooked(database, KEPT);
    await book(database, [...PAYMENTS, ...PAYMENTS], recordsIn(database));
    await expectBooked(database, PAYMENTS);
  });

  it('books a lost call that an operator has forgotten, while the records stay in Redis', async () => {
    const live = await migrated();
    const backup = dump(live);
    await book(live, KEPT);
    const restored = await restore(backup);
    for (const payment of KEPT) await settle(`instalment:L:${payment}`, ['--namespace', 'shop'], 'forget');
    await book(restored, [...KEPT, ...KEPT]);
    await expectBooked(restored, KEPT);
  });

  describe('a payment with steps', () => {
    /** Returns the result, or the HTTP status of the error. */
    const pay = (
      database: TestDatabase,
      provider: KeyedProvider,
      id: number,
      options = recordsIn(database),
    ) =>
      withReplica(
        database,
        options,
        [manual.BillingService, { provide: manual.PaymentGateway, useValue: provider }],
        (billing) => billing.pay(id, 'r', 'tok_visa').catch(({ status }: { status: number }) => status),
      );

    it.each(['the database', 'Redis'])(
      'is booked, and not charged again, if its journal was in %s',
      async (place) => {
        const [live, provider] = [await migrated(), new KeyedProvider()];
        const backup = dump(live);
        const first = await pay(
          live,
          provider,
          1,
          place === 'Redis' ? { store: { url: store, requirePersistence: false } } : recordsIn(live),
        );
        const restored = await restore(backup);
        expect(await pay(restored, provider, 1)).toEqual(first);
        expect(provider.charges).toHaveLength(1);
        expect(await query(restored, 'SELECT status, "chargeId" FROM invoice WHERE id = 1')).toEqual([
          { status: 'PAID', chargeId: 'ch1' },
        ]);
      },
    );

    it('is charged again once the provider has forgotten its key, unless it is booked by hand', async () => {
      const live = await migrated();
      const backup = dump(live);
      for (const id of [1, 2]) await pay(live, new KeyedProvider(), id);
      const [restored, forgetful] = [await restore(backup), new KeyedProvider()];
      await query(restored, `UPDATE invoice SET status = 'PAID' WHERE id = 1`);
      expect(await pay(restored, forgetful, 1)).toBe(409);
      await pay(restored, forgetful, 2);
      expect(forgetful.charges).toMatchObject([{ amount: 200 }]);
    });

    it('is not recovered from the backup once an operator has booked and resolved it', async () => {
      const live = await migrated();
      await pay(live, new KeyedProvider(...Array(10).fill('timeout')), 1);
      const [restored, forgetful] = [await restore(dump(live)), new KeyedProvider()];
      const settings = ['--namespace', 'shop', '--idempotency-store', restored.place];
      const listed = async () => (await runCommand(['calls', ...settings], store)).said;
      expect(await listed()).toContain('payment:1:r');

      await query(restored, `UPDATE invoice SET status = 'PAID' WHERE id = 1`);
      await settle('payment:1:r', settings, 'resolve', '--result', '"by hand"');
      expect(await listed()).not.toContain('payment:1:r');
      expect([await pay(restored, forgetful, 1), forgetful.keys]).toEqual(['by hand', []]);
    });

    it("gets a lost invoice's charge for a new invoice, unless the sequence has advanced", async () => {
      const [live, provider] = [await migrated(), new KeyedProvider()];
      const backup = dump(live);
      const payNewInvoice = async (database: TestDatabase) => {
        const [row] = await query(
          database,
          `INSERT INTO invoice (amount, status) VALUES (300, 'OPEN') RETURNING id`,
        );
        return pay(database, provider, (row as { id: number }).id);
      };
      await payNewInvoice(live);
      expect(await payNewInvoice(await restore(backup))).toMatchObject({ chargeId: 'ch1' });
      const restored = await restore(backup);
      await query(restored, /SELECT setval[^`]+/.exec(STEPS!)![0]);
      expect(await payNewInvoice(restored)).toMatchObject({ chargeId: 'ch2' });
    });
  });
});

describeOnMySqlKin('After a restore of', ({ start }) => {
  const opened = new Opened();

  it('gives a new invoice an id past the lost ones, also after a restart', async () => {
    const server = opened.server(await start());
    const query = async (sql: string) => {
      const db = await databaseAt(server.url).initialize();
      return db.query<{ insertId: number }>(sql).finally(() => db.destroy());
    };
    await query('CREATE TABLE invoice (id int AUTO_INCREMENT PRIMARY KEY)');
    await query('INSERT INTO invoice VALUES (7)');
    await query(/ALTER TABLE[^`]+/.exec(STEPS!)![0].replace(/N$/, '1000007'));
    await server.kill();
    await server.start();
    expect(await query('INSERT INTO invoice VALUES ()')).toMatchObject({ insertId: 1_000_007 });
  });
});
