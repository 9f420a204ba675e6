// Runs the README's service with typeorm-encrypted. Its subscriber encrypts one column of the loan, and its transformer another.
import type { LockService } from 'nestjs-distributed-lock';
import { createLockTables, unfenced } from 'nestjs-distributed-lock/typeorm';
import { Column, type DataSource, type ObjectLiteral, type Repository } from 'typeorm';
import { AutoEncryptSubscriber, EncryptionTransformer, type ExtendedColumnOptions } from 'typeorm-encrypted';

import { describeOnDatabases, type TestDatabase } from '../../../support/databases.js';
import { exportsOf } from '../../idempotency/payments/recipe-files.js';
import { Applications } from '../../checks/application.js';
import { bootLoans, type Loans, supersede } from './boot-loans.js';

const encrypt = { key: '5a'.repeat(32), algorithm: 'aes-256-cbc', ivLength: 16 };
const cipher = new EncryptionTransformer(encrypt);
const OLD = { iban: 'old account', phone: 'old number' };
const NEW = { iban: 'new account', phone: 'new number' };

const WRITES = Object.entries<(rows: Repository<ObjectLiteral>) => Promise<unknown>>({
  'update()': (rows) => rows.update('1', rows.create(NEW)),
  'an update builder': (rows) =>
    rows.createQueryBuilder().update().set(rows.create(NEW)).where({ id: '1' }).execute(),
  'save()': async (rows) => rows.save(rows.merge(await rows.findOneByOrFail({ id: '1' }), NEW)),
  'upsert()': (rows) => rows.upsert(rows.create({ id: '1', paid: 0, ...NEW }), ['id']),
  'delete() and insert()': (rows) =>
    rows.delete('1').then(() => rows.insert(rows.create({ id: '1', paid: 0, ...NEW }))),
});

describeOnDatabases(['postgres'], "the README's service with encrypted columns", (start) => {
  let database: TestDatabase;
  let admin: DataSource;
  let Loan: new () => ObjectLiteral, Instalment: new () => ObjectLiteral, LoansService: new () => Loans;
  let apps: Applications;
  let rows: Repository<ObjectLiteral>;
  let locks: LockService;
  let loans: Loans;

  beforeAll(async () => {
    ({ Loan, Instalment, LoansService } = await exportsOf('README.md'));
    const bySubscriber: ExtendedColumnOptions = { type: 'varchar', encrypt };
    Column(bySubscriber)(Loan.prototype, 'iban');
    Column({ type: 'varchar', transformer: cipher })(Loan.prototype, 'phone');
    database = await start();
    admin = await database.connect({ entities: [Loan, Instalment], synchronize: true });
    await createLockTables(admin);
  });
  afterEach(() => apps.close());
  afterAll(() => database.stop());

  async function boot(mode: 'enforce' | 'observe'): Promise<void> {
    await admin.query(
      "DELETE FROM loan; DELETE FROM instalment; DELETE FROM lock_fence WHERE key LIKE '%loan:%'",
    );
    await admin.query("INSERT INTO loan (id, paid, iban, phone) VALUES ('1', 0, $1, $2)", [
      cipher.to(OLD.iban),
      cipher.to(OLD.phone),
    ]);
    apps = new Applications();
    const dataSource = await database.connect({
      entities: [Loan, Instalment],
      subscribers: [AutoEncryptSubscriber],
    });
    rows = dataSource.getRepository(Loan);
    ({ loans, locks } = await bootLoans(apps, LoansService, dataSource, mode));
  }

  /** Decrypts once, so it gives the original values only if they were encrypted exactly once. */
  async function stored() {
    const [{ paid, iban, phone }] = await admin.query('SELECT * FROM loan');
    const decrypted = (text: string) => (text.includes(' ') ? `in clear: ${text}` : cipher.from(text));
    return { paid, iban: decrypted(iban), phone: decrypted(phone) };
  }

  describe.each(['enforce', 'observe'] as const)('in mode %s', (mode) => {
    beforeEach(() => boot(mode));

    it('books without a warning', async () => {
      apps.logged.length = 0;
      await loans.book('1', 'p', 5);

      expect(await stored()).toEqual({ paid: 5, ...OLD });
      expect(apps.logged).toEqual([]);
    });

    it.each(WRITES)('encrypts the values of %s', async (_name, write) => {
      await locks.withLock('loan:1', () => write(rows));

      expect(await stored()).toEqual({ paid: 0, ...NEW });
    });

    it('encrypts the values of an unfenced update()', async () => {
      await unfenced('an import', () => rows.update('1', rows.create(NEW)));

      expect(await stored()).toEqual({ paid: 0, ...NEW });
    });
  });

  it('rejects each write of a stale owner', async () => {
    await boot('enforce');
    for (const [, write] of WRITES) {
      const stale = locks.withLock('loan:1', () => supersede(admin, 'loan:1').then(() => write(rows)));
      await expect(stale).rejects.toMatchObject({ code: 'FENCED_OUT' });
    }
    rows.manager.connection.subscribers.push({ afterLoad: () => supersede(admin, 'loan:1') });
    await expect(loans.book('1', 'p', 5)).rejects.toMatchObject({ code: 'FENCED_OUT' });

    expect(await stored()).toEqual({ paid: 0, ...OLD });
    expect(await admin.manager.count(Instalment)).toBe(0);
  });
});
