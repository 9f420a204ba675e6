// The guard reads the isolation level from raw SQL, because it decides whether a lock may be taken after a read.
import { describeOnDatabases, type TestDatabase } from '../../support/databases.js';
import { Invoice } from '../../support/invoices.js';
import type { Owner, Owners } from '../../support/owners.js';
import { SentStatements } from '../../support/sent-statements.js';
import { useTwoOwners } from '../../support/two-owners.js';

const READ = 'SELECT count(*) FROM invoice';
const REJECTED = { outcome: 'LOCK_INSIDE_TRANSACTION', paid: 0 };
const WRITTEN = { outcome: 'written', paid: 1 };

const CASES: Partial<Record<TestDatabase['dialect'], [statements: string[], expected: object][]>> = {
  postgres: [
    [[`BEGIN ISOLATION LEVEL REPEATABLE READ; ${READ}`], REJECTED],
    [['BEGIN ISOLATION LEVEL REPEATABLE READ'], WRITTEN],
    [['BEGIN', 'COMMIT; BEGIN ISOLATION LEVEL REPEATABLE READ', READ], REJECTED],
    [['BEGIN ISOLATION LEVEL SERIALIZABLE', 'COMMIT; BEGIN ISOLATION LEVEL READ COMMITTED', READ], WRITTEN],
    [['COMMIT; BEGIN ISOLATION LEVEL REPEATABLE READ', READ], REJECTED],
    [['BEGIN ISOLATION LEVEL REPEATABLE READ', 'COMMIT', 'BEGIN', READ], WRITTEN],
    // Outside a transaction, PostgreSQL ignores SET TRANSACTION.
    [
      [
        "SET default_transaction_isolation = 'repeatable read'",
        'SET TRANSACTION ISOLATION LEVEL READ COMMITTED',
        'BEGIN',
        READ,
      ],
      REJECTED,
    ],
    [['SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL REPEATABLE READ', 'BEGIN', READ], REJECTED],
  ],
  mysql: [
    [['START TRANSACTION', READ], REJECTED],
    [['SET TRANSACTION ISOLATION LEVEL READ COMMITTED', 'START TRANSACTION', READ], WRITTEN],
    [['SET TRANSACTION ISOLATION LEVEL READ COMMITTED', 'BEGIN', 'COMMIT', 'BEGIN', READ], REJECTED],
  ],
};

describeOnDatabases(
  ['postgres', 'mariadb'],
  'A write under a lock that is taken after raw SQL',
  (start, dialect) => {
    let first: Owner;
    let id: string;
    useTwoOwners(start, (fixture) => ({ first, id } = fixture));

    it.each(CASES[dialect]!)('%j gives %j', async (statements, expected) => {
      const runner = first.dataSource.createQueryRunner();
      for (const sql of statements) await runner.query(sql);
      const outcome = await first.locks
        .withLock(`invoice:${id}`, () => runner.manager.update(Invoice, { id }, { paid: 1 }))
        .then(
          () => 'written',
          (error) => error.code,
        );
      await runner.query('COMMIT');
      if (dialect === 'postgres') await runner.query('RESET default_transaction_isolation');
      await runner.release();
      const { paid } = await first.repository(Invoice).findOneByOrFail({ id });
      expect({ outcome, paid }).toEqual(expected);
    });
  },
);

describeOnDatabases(['postgres'], 'A raw BEGIN that takes a snapshot', (start) => {
  let owners: Owners;
  let first: Owner;
  let id: string;
  useTwoOwners(start, (fixture) => ({ owners, first, id } = fixture));

  async function statementsOfPayment(fenceOnAcquire: boolean): Promise<string[]> {
    const sent = new SentStatements();
    const { dataSource, locks } = await owners.add({ fenceOnAcquire }, { logger: sent });
    const runner = dataSource.createQueryRunner();
    await locks
      .withLock(`invoice:${id}`, async () => {
        await runner.query(`BEGIN ISOLATION LEVEL REPEATABLE READ; ${READ}`);
        sent.take();
        const invoice = await runner.manager.findOneByOrFail(Invoice, { id });
        await runner.manager.update(Invoice, { id }, { paid: invoice.paid + 1 });
        await runner.query('COMMIT');
      })
      .finally(() => runner.release());
    return sent.take().map((sql) => sql.split(/\W/)[0]!);
  }

  it('counts as read under its lock if it had to wait for the fence', async () => {
    expect(await statementsOfPayment(false)).toEqual(await statementsOfPayment(true));
    expect(await first.repository(Invoice).findOneByOrFail({ id })).toMatchObject({ paid: 2 });
  });
});
