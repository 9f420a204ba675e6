// Writes that reach their connection in an unusual way. The guard rejects only those that bypass a transaction.
import { IdempotencyService, memoryIdempotencyStore } from 'nestjs-distributed-lock';
import { insertOnce } from 'nestjs-distributed-lock/typeorm';

import { warningsIn } from '../../../libs/distributed-lock/test/spied-warnings.js';
import { describeOnDatabases } from '../../support/databases.js';
import { deferred } from '../../support/deferred.js';
import { Invoice, Label } from '../../support/invoices.js';
import { Opened } from '../../support/opened.js';
import type { Owner, Owners } from '../../support/owners.js';
import { useTwoOwners } from '../../support/two-owners.js';

const LONG = { ttlMs: 600_000 };

describeOnDatabases(['postgres'], 'A write', (start) => {
  const opened = new Opened();
  let owners: Owners;
  let first: Owner;
  let id: string;
  useTwoOwners(start, (fixture) => ({ owners, first, id } = fixture));
  afterEach(() => jest.restoreAllMocks());

  const paid = async () => (await first.repository(Invoice).findOneByOrFail({ id })).paid;

  it('passes if an earlier job of the same Promise.all() has begun a transaction', async () => {
    const { dataSource, locks } = first;
    const [begun, written] = [deferred(), deferred()];
    async function report() {
      const runner = dataSource.createQueryRunner();
      await runner.startTransaction();
      begun.resolve();
      await written.promise;
      await runner.commitTransaction();
      await runner.release();
    }
    async function pay() {
      await dataSource.query('SELECT 1');
      await begun.promise;
      await dataSource.manager.update(Invoice, { id }, { paid: 1 });
    }

    await locks.withLock(`invoice:${id}`, LONG, () =>
      Promise.all([report(), pay().finally(written.resolve)]),
    );

    expect(await paid()).toBe(1);
  });

  it('of insertOnce() is rejected beside the transaction of an idempotent call', async () => {
    const { dataSource, locks } = await owners.add();
    const calls = new IdempotencyService({ store: memoryIdempotencyStore(), locks, namespace: 'shop' });
    opened.atEnd(() => calls.close());

    const call = calls.runOnce(`label:${id}`, {}, ({ transaction }) =>
      transaction(
        'label',
        async () => void (await insertOnce(dataSource.getRepository(Label), { name: id }, { key: ['name'] })),
      ),
    );

    await expect(call).rejects.toMatchObject({ code: 'OUTSIDE_TRANSACTION' });
    expect(await first.repository(Label).countBy({ name: id })).toBe(0);
  });

  // Nothing would return that connection, and the DataSource could never close.
  it('through a released runner fails without a connection from the pool', async () => {
    const { dataSource, locks } = await owners.add();
    const runner = dataSource.createQueryRunner();
    await runner.release();

    await locks.withLock(`invoice:${id}`, LONG, async () => {
      await dataSource.manager.count(Invoice);
      jest.spyOn(dataSource.driver, 'obtainMasterConnection').mockRejectedValue(new Error('No connection'));
      await expect(runner.manager.update(Invoice, { id }, { paid: 1 })).rejects.toThrow('already released');
    });
  });

  it('causes a warning if a wrapper of the driver hides the response to its COMMIT', async () => {
    const warn = jest.spyOn(process, 'emitWarning').mockImplementation();
    const { dataSource, locks } = await owners.add();
    const pool = (dataSource.driver as unknown as { master: NodeJS.EventEmitter }).master;
    pool.on('acquire', (client: { query: (sql: unknown, ...rest: unknown[]) => Promise<unknown> }) => {
      if (Object.hasOwn(client, 'query')) return;
      const query = client.query.bind(client);
      client.query = (sql, ...rest) =>
        sql === 'COMMIT' ? query(sql).then(() => ({ rows: [] })) : query(sql, ...rest);
    });

    await locks.withLock(`invoice:${id}`, LONG, () =>
      dataSource.transaction((manager) => manager.update(Invoice, { id }, { paid: 1 })),
    );

    expect(warningsIn(warn, 'PACKAGE_UNSUPPORTED')).toHaveLength(1);
  });
});
