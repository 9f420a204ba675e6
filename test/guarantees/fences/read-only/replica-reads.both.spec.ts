// A second database plays a replica that has stopped following, so each test decides how far it lags.

import { type DataSource, type EntityManager, type MigrationInterface, type QueryRunner } from 'typeorm';

import { LockService, memoryStore } from 'nestjs-distributed-lock';
import {
  createLockTables,
  DistributedLockTypeOrmModule,
  guardDataSource,
  type GuardOptions,
} from 'nestjs-distributed-lock/typeorm';

import { warningsIn } from '../../../../libs/distributed-lock/test/spied-warnings.js';
import { describeOnEachDialect, type TestDatabase } from '../../../support/databases.js';
import { Invoice, InvoiceLine, Label } from '../../../support/invoices.js';
import { sized } from '../../../support/suites.js';
import { entities } from './replicas.js';

const READS: Record<string, (manager: EntityManager, id: string) => Promise<Invoice>> = {
  'findOne()': (manager, id) => manager.findOneByOrFail(Invoice, { id }),
  'a builder': (manager, id) => manager.createQueryBuilder(Invoice, 'one').where({ id }).getOneOrFail(),
  'a join': async (manager, id) =>
    (await manager.findOneOrFail(InvoiceLine, { where: { invoice: { id } }, relations: { invoice: true } }))
      .invoice,
  'a transaction': (manager, id) => manager.transaction((inner) => inner.findOneByOrFail(Invoice, { id })),
};

/** The replica shows `paid: 0`. A primary that is ahead has `paid: 10`. */
const WRITES: Record<string, (manager: EntityManager, read: Invoice) => Promise<unknown>> = {
  'save()': (manager, read) => manager.save(Object.assign(read, { paid: read.paid + 1 })),
  'save() that finds no change': (manager, read) =>
    manager.save(Object.assign(read, { paid: read.paid + 10 })),
  'save() of another column': (manager, read) => manager.save(Object.assign(read, { status: 'SEEN' })),
  'save() of a copy': (manager, read) => manager.save(Invoice, { ...read, paid: read.paid + 1 }),
  'softRemove()': (manager, read) => manager.softRemove(read),
  'update()': (manager, { id, paid }) => manager.update(Invoice, id, { paid: paid + 1 }),
  'upsert()': (manager, { id, paid }) => manager.upsert(Invoice, { id, paid: paid + 1 }, ['id']),
  'update() of another column': (manager, { id }) => manager.update(Invoice, id, { status: 'SEEN' }),
  'increment()': (manager, { id }) => manager.increment(Invoice, { id }, 'paid', 1),
  'a compare-and-set': (manager, { id, paid }) => manager.update(Invoice, { id, paid }, { paid: paid + 1 }),
  'save() after a new read': async (manager, { id }) => {
    const invoice = await manager.findOneByOrFail(Invoice, { id });
    await manager.save(Object.assign(invoice, { paid: invoice.paid + 1 }));
  },
  'update() after a new read': async (manager, { id }) => {
    const { paid } = await manager.findOneByOrFail(Invoice, { id });
    await manager.update(Invoice, id, { paid: paid + 1 });
  },
};

const codeOf = (work: Promise<unknown>) =>
  work.then(
    () => 'passed',
    (error: Error & { code?: string }) => error.code ?? error.message,
  );

it('rejects readOnly beside the factory of forRootAsync()', () => {
  const options = { dataSource: 'reports', readOnly: true, useFactory: () => ({}) };
  expect(() => DistributedLockTypeOrmModule.forRootAsync(options)).toThrow(/takes readOnly from its factory/);
});

describeOnEachDialect('A DataSource with readOnly that lags', (start) => {
  let databases: { primary: TestDatabase; replica: TestDatabase };
  let plain: { primary: DataSource; replica: DataSource };
  let warn: jest.SpyInstance;
  let rows = 0;
  const cleanUps: (() => Promise<unknown>)[] = [];

  beforeAll(async () => {
    databases = { primary: await start(), replica: await start() };
    const options = { entities, synchronize: true };
    plain = {
      primary: await databases.primary.connect(options),
      replica: await databases.replica.connect(options),
    };
    await createLockTables(plain.primary);
  });
  beforeEach(() => void (warn = jest.spyOn(process, 'emitWarning').mockImplementation()));
  afterEach(async () => {
    for (const cleanUp of cleanUps.splice(0).reverse()) await cleanUp();
    warn.mockRestore();
  });
  afterAll(() => Promise.all([databases.primary.stop(), databases.replica.stop()]));

  async function open(
    { readBeforeLock, ...options }: GuardOptions = {},
    migrations: (new () => object)[] = [],
  ) {
    const locks = new LockService({ stores: { default: memoryStore() } });
    const primary = await databases.primary.connect({ entities });
    const reports = await databases.replica.connect({ entities, migrations });
    guardDataSource(primary, locks, { readBeforeLock });
    guardDataSource(reports, locks, { readOnly: true, ...options });
    cleanUps.push(
      () => Promise.all([primary.destroy(), reports.destroy()]),
      () => locks.close(),
    );
    await plain.primary.query('DELETE FROM lock_fence');
    return { locks, primary, reports };
  }

  async function newInvoice(): Promise<string> {
    const id = String(++rows);
    for (const { manager } of Object.values(plain))
      await manager.save(Invoice, { id, lines: [{ text: 'line' }] });
    return id;
  }

  const payOnPrimary = (id: string) => plain.primary.query(`UPDATE invoice SET paid = 10 WHERE id = '${id}'`);
  const paidOf = async (id: string) =>
    (await plain.primary.manager.findOneOrFail(Invoice, { where: { id }, withDeleted: true })).paid;

  const cases: [string, GuardOptions][] = [
    ...Object.keys(READS).map((name): [string, GuardOptions] => [name, {}]),
    ['findOne()', { readBeforeLock: 'warn' }],
  ];

  it.each(sized({ short: cases.slice(0, 1), full: cases }))(
    'treats a row from %s like one that was read before the lock, with %j',
    async (name, options) => {
      const read = READS[name]!;
      const { locks, primary, reports } = await open(options);
      const run = async (write: (typeof WRITES)[string], lags: boolean, isFromReplica: boolean) => {
        const id = await newInvoice();
        let isReported = false;
        const stop = locks.events.subscribe(({ type }) => void (isReported ||= type === 'guard-violation'));
        const job = async () => {
          const early = isFromReplica ? undefined : await read(primary.manager, id);
          if (lags) await payOnPrimary(id);
          await locks.withLock(`invoice:${id}`, async () =>
            write(primary.manager, early ?? (await read(reports.manager, id))),
          );
        };
        const code = await codeOf(locks.withLock('job', job));
        stop();
        return { code, isReported, paid: await paidOf(id) };
      };
      const ofEarlyReads: Record<string, object> = {};
      const ofReplica: Record<string, object> = {};
      for (const [path, write] of Object.entries(WRITES))
        for (const lags of [true, false]) {
          ofEarlyReads[`${path}, lags: ${lags}`] = await run(write, lags, false);
          ofReplica[`${path}, lags: ${lags}`] = await run(write, lags, true);
        }
      expect(ofReplica).toEqual(ofEarlyReads);
      expect(ofReplica).toMatchObject({
        'save(), lags: true':
          options.readBeforeLock === undefined
            ? { code: 'UNFENCED_WRITE', paid: 10 }
            : { code: 'passed', isReported: true },
        'save(), lags: false': { code: 'passed', paid: 1 },
        'save() after a new read, lags: true': { code: 'passed', isReported: false, paid: 11 },
      });
    },
  );

  it('says where the row came from', async () => {
    for (const options of [{}, { readBeforeLock: 'warn' }] as const) {
      const { locks, primary, reports } = await open(options);
      const id = await newInvoice();
      await payOnPrimary(id);
      const said = await locks
        .withLock(`invoice:${id}`, async () =>
          primary.manager.save(await reports.manager.findOneByOrFail(Invoice, { id })),
        )
        .then(() => warningsIn(warn, 'READ_BEFORE_LOCK').join(), String);
      expect(said).toMatch(
        /from a DataSource with readOnly, which may lag \(read at .*replica-reads.*from the DataSource that writes it/s,
      );
    }
  });

  it('rejects a cascade to a row from the replica', async () => {
    const { locks, primary, reports } = await open();
    const id = await newInvoice();
    const where = { invoice: { id } };
    await plain.primary.query(`UPDATE invoice_line SET text = 'newer'`);
    const saving = locks.withLock(`invoice:${id}`, async () => {
      const invoice = await primary.manager.findOneByOrFail(Invoice, { id });
      invoice.lines = await reports.manager.find(InvoiceLine, { where, relations: { invoice: true } });
      await primary.manager.save(invoice);
    });
    expect(await codeOf(saving)).toBe('UNFENCED_WRITE');
    expect(await plain.primary.manager.findBy(InvoiceLine, where)).toMatchObject([{ text: 'newer' }]);
  });

  it("follows another tenant's replica only by the object", async () => {
    const { locks, primary, reports } = await open({ tenant: 'other' });
    const id = await newInvoice();
    await payOnPrimary(id);
    const codes = await locks.withLock(`invoice:${id}`, async () => {
      const invoice = await reports.manager.findOneByOrFail(Invoice, { id });
      return [
        await codeOf(primary.manager.save(invoice)),
        await codeOf(primary.manager.update(Invoice, id, { paid: 7 })),
      ];
    });
    expect(codes).toEqual(['UNFENCED_WRITE', 'passed']);
  });

  it('explains the write of an active record that uses it, and counts its reload() as early', async () => {
    const { locks, primary } = await open();
    const id = await newInvoice();
    await payOnPrimary(id);
    await locks.withLock(`invoice:${id}`, async () => {
      const invoice = await primary.manager.findOneByOrFail(Invoice, { id });
      await expect(invoice.save()).rejects.toThrow(/readOnly: true.*useDataSource\(\)/);
      await invoice.reload();
      expect(await codeOf(primary.manager.save(invoice))).toBe('UNFENCED_WRITE');
      Invoice.useDataSource(primary);
      await invoice.reload();
      invoice.paid += 1;
      await invoice.save();
    });
    expect(await paidOf(id)).toBe(11);
  });

  it('leaves other entities and reads alone', async () => {
    const { reports } = await open();
    const { manager } = reports;
    const invoice = Object.assign(Object.create(Invoice.prototype) as Invoice, {
      id: await newInvoice(),
      lockToken: undefined,
    });
    expect(await manager.countBy(InvoiceLine, { invoice })).toBe(1);
    await manager.transaction((inner) => inner.save(Label, { name: 'saved' }));
    await manager.query(`INSERT INTO label SELECT 'update invoice' FROM invoice WHERE id = '${invoice.id}'`);
    await manager.remove(await manager.findOneByOrFail(Label, { name: 'saved' }));
    expect(await plain.replica.manager.find(Label)).toEqual([{ name: 'update invoice' }]);
  });

  it('lets a migration change the schema, but no fenced row, and synchronize() adds no table', async () => {
    class Backfill1700000000000 implements MigrationInterface {
      async up(runner: QueryRunner) {
        await runner.query('CREATE INDEX by_status ON invoice (status)');
        await runner.query('UPDATE invoice SET paid = 99');
      }
      async down() {}
    }
    const { reports } = await open({}, [Backfill1700000000000]);
    await newInvoice();
    jest.spyOn(reports.logger, 'logMigration').mockImplementation();
    await expect(reports.runMigrations()).rejects.toThrow(/by UPDATE in SQL was not sent.*readOnly: true/);
    await reports.synchronize();
    expect(await reports.manager.countBy(Invoice, { paid: 99 })).toBe(0);
    await expect(reports.query('SELECT 1 FROM lock_fence')).rejects.toThrow(/lock_fence/);
  });

  it('is declared once, and stays so after destroy() and initialize(), and in a copy', async () => {
    const { locks, primary, reports } = await open();
    expect(() => guardDataSource(reports, locks)).toThrow(/guarded already/);
    expect(() => guardDataSource(primary, locks, { readOnly: true })).toThrow(/guarded already/);
    expect(() => guardDataSource(plain.replica, locks, { readOnly: 'perhaps' as never })).toThrow(/readOnly/);
    await reports.destroy();
    await reports.initialize();
    const id = await newInvoice();
    await payOnPrimary(id);
    for (const source of [reports, Object.create(reports) as DataSource]) {
      const manager = source.createEntityManager();
      const invoice = await manager.findOneByOrFail(Invoice, { id });
      const codes = await locks.withLock(`invoice:${id}`, async () => [
        await codeOf(manager.save(invoice)),
        await codeOf(manager.update(Invoice, id, { paid: 1 })),
        await codeOf(primary.manager.save(invoice)),
      ]);
      expect(codes).toEqual(['UNFENCED_WRITE', 'UNFENCED_WRITE', 'UNFENCED_WRITE']);
    }
  });
});
