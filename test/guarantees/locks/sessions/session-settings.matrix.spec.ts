// The guard marks and limits only the sessions that need it, and leaves nothing behind on a connection.
import type { EventEmitter } from 'node:events';

import type { EntityManager } from 'typeorm';

import { warningsIn } from '../../../../libs/distributed-lock/test/spied-warnings.js';
import { describeBehindPgBouncer, describeOnDatabases } from '../../../support/databases.js';
import { Invoice } from '../../../support/invoices.js';
import type { Owner, Owners } from '../../../support/owners.js';
import { SentStatements } from '../../../support/sent-statements.js';
import { useTwoOwners } from '../../../support/two-owners.js';

const LONG = { ttlMs: 90_000 };

let owners: Owners;
let first: Owner;
let id: string;
const receive: Parameters<typeof useTwoOwners>[1] = (fixture) => ({ owners, first, id } = fixture);
const key = () => `invoice:${id}`;
const pay = (manager: EntityManager) => manager.update(Invoice, { id }, { paid: 1 });
const show = async (manager: EntityManager, name: string) => (await manager.query(`SHOW ${name}`))[0][name];

afterEach(() => jest.restoreAllMocks());

describeOnDatabases(['postgres'], 'The mark of a session', (start) => {
  useTwoOwners(start, receive);

  const nameAfterRead = (manager: EntityManager) =>
    manager.count(Invoice).then(() => show(manager, 'application_name'));

  it('lets a transaction set its isolation level under several locks that were taken after BEGIN', async () => {
    const level = await first.dataSource.transaction((manager) =>
      first.locks.withLock([key(), 'a', 'b', 'c', 'd'], LONG, async () => {
        await manager.query('SET TRANSACTION ISOLATION LEVEL SERIALIZABLE');
        return show(manager, 'transaction_isolation');
      }),
    );

    expect(level).toBe('serializable');
  });

  it('is not set with idleLimitMs: false, also for a lock that was taken after BEGIN', async () => {
    const { dataSource, locks } = await owners.add({ idleLimitMs: false }, { applicationName: 'billing' });

    const name = await dataSource.transaction((manager) =>
      locks.withLock(key(), LONG, () => nameAfterRead(manager)),
    );

    expect(name).toBe('billing');
  });

  it('is set once for each lock, however often the transaction enters that lock', async () => {
    const sent = new SentStatements();
    const { dataSource, locks } = await owners.add({}, { logger: sent });

    await locks.withLock(key(), LONG, () =>
      dataSource.transaction(async (manager) => {
        await locks.withLock('ledger', LONG, () => manager.count(Invoice));
        sent.take();
        await pay(manager);
        expect(sent.take().filter((sql) => sql.includes('application_name'))).toEqual([]);
      }),
    );
  });

  it('is not set again if the lock is released during COMMIT', async () => {
    const sent = new SentStatements();
    const owner = await owners.add({}, { logger: sent });
    const lease = await owners.hold(owner, key());
    const runner = owner.dataSource.createQueryRunner();
    owner.dataSource.subscribers.push({
      beforeQuery: ({ query }) => (query === 'COMMIT' ? lease.release() : undefined),
    });
    await lease.run(() => runner.startTransaction().then(() => runner.manager.count(Invoice)));
    sent.take();

    await runner.commitTransaction();
    await runner.release();

    expect(sent.take().filter((sql) => sql.includes('application_name'))).toEqual([]);
  });
});

describeOnDatabases(['postgres'], 'The connection of a transaction under a lock', (start) => {
  useTwoOwners(start, receive);

  it('gets no further listener with each statement', async () => {
    await first.locks.withLock(key(), LONG, () =>
      first.dataSource.transaction(async (manager) => {
        const client: EventEmitter = await manager.queryRunner!.connect();
        await pay(manager);
        const listeners = client.listenerCount('error');
        await pay(manager);
        expect(client.listenerCount('error')).toBe(listeners);
      }),
    );
  });

  it("still takes a callback in the driver's own query()", async () => {
    const runner = first.dataSource.createQueryRunner();
    await first.locks.withLock(key(), LONG, async () => {
      await runner.startTransaction();
      const client = await runner.connect();
      const response = await new Promise((resolve) =>
        client.query({ text: 'ROLLBACK', callback: (_: unknown, result: unknown) => resolve(result) }),
      );
      await runner.rollbackTransaction();
      expect(response).toMatchObject({ command: 'ROLLBACK' });
    });
    await runner.release();
  });
});

describeBehindPgBouncer('The idle limit', (start) => {
  useTwoOwners(start, receive);

  it('is not set with idleLimitMs: false, also for a lock that was taken after BEGIN', async () => {
    const { dataSource, locks } = await owners.add({ idleLimitMs: false });

    const limit = await dataSource.transaction((manager) =>
      locks.withLock(key(), LONG, () => show(manager, 'idle_in_transaction_session_timeout')),
    );

    expect(limit).toBe('0');
  });
});

describeOnDatabases(['mariadb'], 'The idle limit', (start) => {
  useTwoOwners(start, receive);

  const limitOf = async (manager: EntityManager) =>
    Number((await manager.query('SELECT @@SESSION.wait_timeout AS seconds'))[0].seconds);

  it('ends with its transaction', async () => {
    const { dataSource, locks } = await owners.add({}, { poolSize: 1 });
    const before = await limitOf(dataSource.manager);

    const inside = await locks.withLock(key(), LONG, () => dataSource.transaction(limitOf));

    expect([inside, await limitOf(dataSource.manager)]).toEqual([60, before]);
  });

  it('leaves the text of START TRANSACTION as it is', async () => {
    const sent = new SentStatements();
    const { dataSource, locks } = await owners.add({}, { logger: sent });

    await locks.withLock(key(), LONG, () => {
      sent.take();
      return dataSource.transaction(pay);
    });

    expect(new Set(sent.take().filter((sql) => sql.startsWith('START')))).toEqual(
      new Set(['START TRANSACTION']),
    );
  });

  it('causes no warning on a server that applies it', async () => {
    const warn = jest.spyOn(process, 'emitWarning').mockImplementation();
    const { dataSource, locks } = await owners.add();

    await locks.withLock(key(), LONG, () => dataSource.transaction(pay));

    expect(warningsIn(warn, 'IDLE_LIMIT_UNAVAILABLE')).toEqual([]);
  });
});
