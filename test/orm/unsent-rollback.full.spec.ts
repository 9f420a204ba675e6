/*
 * With `query_timeout`, pg gives up a statement that still runs, and then drops the ROLLBACK that waits behind it. The session
 * stays in its transaction, so the next user of that connection would commit the failed call's writes.
 */
import { inspect } from 'node:util';

import { memoryStore } from 'nestjs-distributed-lock';
import { createLockTables } from 'nestjs-distributed-lock/typeorm';
import type { DataSource } from 'typeorm';

import { describeOnDatabases, type TestDatabase } from '../support/databases.js';
import { eventually } from '../support/eventually.js';
import { urlOf } from './bank.js';
import { Account, ORMS, POOL_SIZE, startPaymentApp } from './payment-app.js';

/** No statement but the blocked one takes this long, even on a busy machine. */
const QUERY_TIMEOUT_MS = 2_000;
const ON_PG = Object.keys(ORMS).filter((orm) => !orm.endsWith('postgres.js'));

describeOnDatabases(['postgres'], 'A payment whose ROLLBACK times out', (start, _dialect, kind) => {
  let database: TestDatabase;
  let admin: DataSource;

  beforeAll(async () => {
    database = await start();
    admin = await database.connect({ entities: [Account], synchronize: true });
    await createLockTables(admin);
  });
  afterAll(async () => {
    await admin.destroy();
    await database.stop();
  });

  it.each(ON_PG.map((orm, id) => [orm, id] as const))('is not committed later, with %s', async (name, id) => {
    const url = urlOf(database);
    const poolUrl = `${url}?query_timeout=${QUERY_TIMEOUT_MS}`;
    const app = await startPaymentApp(
      { kind, url, poolUrl, lockStore: memoryStore() },
      name,
      'the lock outside',
    );
    const row = `SELECT balance FROM account WHERE id = ${id}`;
    try {
      await admin.query(`INSERT INTO account (id, balance) VALUES (${id}, 0)`);
      await admin.transaction(async (blocker) => {
        await blocker.query(`${row} FOR UPDATE`);
        const failure = await app.pay(id, async (tx) => void (await app.orm.write(tx, id, 1))).catch(inspect);
        expect(failure).toContain('Query read timeout');
      });
      const commit = () => app.orm.plainTransaction(async (query) => void (await query('SELECT 1')));
      await Promise.all(Array.from({ length: POOL_SIZE }, commit));
      expect(await eventually(() => admin.query(`${row} FOR UPDATE NOWAIT`))).toEqual([{ balance: 0 }]);
    } finally {
      await app.close();
    }
  });
});
