// Mistakes that the library cannot prove, or sees too late to reject. Each warns, and the advice ends the warning.
import { LockService } from 'nestjs-distributed-lock';
import { FencedDatabase, pgAdapter } from 'nestjs-distributed-lock/orm';
import { DistributedLockTypeOrmModule } from 'nestjs-distributed-lock/typeorm';
import { Pool } from 'pg';

import { describeOnDatabases, type TestDatabase } from '../../support/databases.js';
import { Applications } from '../checks/application.js';

describeOnDatabases(['postgres'], 'a mistake that only warns', (start) => {
  let database: TestDatabase;
  let apps: Applications;

  beforeAll(async () => void (database = await start()));
  beforeEach(() => void (apps = new Applications()));
  afterEach(() => apps.close());
  afterAll(() => database.stop());

  it('is a transfer in two transactions', async () => {
    const { Data, accounts } = await apps.accounts(database);
    await accounts.insert({ id: 43, balance: 100, state: 'OPEN' });
    const app = await apps.boot({ imports: [Data, apps.root(), DistributedLockTypeOrmModule.forRoot()] });
    const transfer = (work: () => Promise<unknown>) =>
      app.get(LockService).withLock(['account:42', 'account:43'], work);

    await transfer(() =>
      accounts.save([
        { id: 42, balance: 90 },
        { id: 43, balance: 110 },
      ]),
    );
    expect(apps.logged).toEqual([]);

    await transfer(async () => {
      await accounts.update(42, { balance: 80 });
      await accounts.update(43, { balance: 120 });
    });
    expect(apps.logged).toEqual([
      expect.stringMatching(/^\[WRITE_IN_WRONG_TRANSACTION\].*second transaction/),
    ]);
  });

  it('is a statement that may write, under a snapshot that is older than the lock', async () => {
    const { dataSource } = await apps.accounts(database);
    await dataSource.query(
      "CREATE FUNCTION withdraw() RETURNS void LANGUAGE sql AS 'UPDATE account SET balance = 90'",
    );
    const locks = (await apps.boot({ imports: [apps.root()] })).get(LockService);
    const pool = new Pool({ connectionString: database.place });
    const db = new FencedDatabase({
      adapter: pgAdapter(pool),
      database: pool,
      keys: ['account:<id>'],
      unguardedKeys: ['account:<id>'],
      locks,
    });
    apps.later(() => db.close().then(() => pool.end()));
    const withdraw = (isolation: 'READ COMMITTED' | 'REPEATABLE READ') =>
      db.transaction(
        async (tx) => {
          await tx.query('SELECT balance FROM account');
          await locks.withLock('account:42', () => tx.query('SELECT withdraw()'));
        },
        { requireLock: false, isolation },
      );

    await withdraw('READ COMMITTED');
    expect(apps.logged).toEqual([]);

    await withdraw('REPEATABLE READ');
    expect(apps.logged).toEqual([expect.stringMatching(/^\[WRITE_IN_OUTER_TRANSACTION\].*READ COMMITTED/)]);
  });
});
