import { setTimeout as sleep } from 'node:timers/promises';

import { DataSource, type EntityManager } from 'typeorm';

import { LockService, memoryStore, type Lease } from 'nestjs-distributed-lock';
import { createLockTables, guardDataSource } from 'nestjs-distributed-lock/typeorm';

import {
  describeWithServers,
  startPostgres,
  startProxy,
  type TcpProxy,
  type TestServer,
} from '../../../support/servers/index.js';
import { Invoice, InvoiceLine, Label } from '../../../support/invoices.js';
import { elsewhere } from '../../../support/owners.js';

const KEY = 'invoice:1';
/** A lock is acquired within a third of its TTL, and the old session is terminated after a second of idling. */
const TTL_MS = 6_000;

/**
 * What the old owner is doing when the network to its database freezes. It holds its locks, and sends nothing more.
 */
const STANDSTILLS: Readonly<
  Record<string, (manager: EntityManager, freeze: () => void) => Promise<unknown>>
> = {
  'after it wrote the row': async (manager, freeze) => {
    await manager.update(Invoice, { id: '1' }, { status: 'OLD' });
    freeze();
  },
  'after SELECT … FOR UPDATE': async (manager, freeze) => {
    await manager.findOne(Invoice, { where: { id: '1' }, lock: { mode: 'pessimistic_write' } });
    freeze();
  },
  'while it reads a large response': async (manager, freeze) => {
    await manager.update(Invoice, { id: '1' }, { status: 'OLD' });
    freeze();
    await manager.query("SELECT repeat('x', 1000000) FROM generate_series(1, 100)");
  },
};

describeWithServers(
  ['postgres'],
  'An owner that was cut off in the middle of a transaction, on PostgreSQL',
  () => {
    let server: TestServer;
    let proxy: TcpProxy;
    let plain: DataSource;

    const connect = (port: number, user: string, synchronize = false): Promise<DataSource> =>
      new DataSource({
        type: 'postgres',
        url: `postgres://${user}@127.0.0.1:${port}/postgres`,
        entities: [Invoice, InvoiceLine, Label],
        synchronize,
        poolErrorHandler: () => undefined,
      }).initialize();

    beforeAll(async () => {
      server = await startPostgres();
      proxy = await startProxy(server.port);
      plain = await connect(server.port, 'postgres', true);
      await createLockTables(plain);
      // As most applications have it: a user that owns nothing but its tables.
      await plain.query('CREATE ROLE billing LOGIN');
      await plain.query('GRANT ALL ON ALL TABLES IN SCHEMA public TO billing');
    });
    afterAll(async () => {
      await plain.destroy();
      await proxy.stop();
      await server.stop();
    });

    const successors = [
      ['that reads and writes', {}],
      ['that begins with SELECT … FOR UPDATE', { lock: { mode: 'pessimistic_write' } }],
    ] as const;
    const pairs = Object.keys(STANDSTILLS).flatMap((name) =>
      successors.map(([successor, reading]) => ({ name, successor, reading })),
    );

    it.each(pairs)('does not keep out a successor $successor: $name', async ({ name, reading }) => {
      await plain.query('DELETE FROM lock_fence');
      await plain.query('DELETE FROM invoice');
      await plain.getRepository(Invoice).insert({ id: '1', address: { city: 'Rome' } });
      const store = memoryStore();
      const owners = await Promise.all(
        [proxy.port, server.port].map(async (port) => {
          const dataSource = await connect(port, 'billing');
          const locks = new LockService({ stores: { default: store } });
          guardDataSource(dataSource, locks);
          return { dataSource, locks };
        }),
      );
      const [old, next] = owners as [(typeof owners)[0], (typeof owners)[0]];
      let frozen!: () => void;
      const standsStill = new Promise<void>((resolve) => (frozen = resolve));
      let lease!: Lease;
      const late = elsewhere(() =>
        old.locks.withLock(KEY, { ttlMs: 120_000 }, async (own) => {
          lease = own;
          await old.dataSource.transaction(async (manager) => {
            await STANDSTILLS[name]?.(manager, () => {
              proxy.freeze();
              frozen();
            });
            await manager.update(Invoice, { id: '1' }, { status: 'LATE' });
          });
        }),
      ).then(
        () => 'committed',
        () => 'rejected',
      );
      await standsStill;
      // Expire the lease in the store, as the TTL would.
      await store.release({ key: lease.qualifiedKey, ownerId: lease.ownerId, keepForMs: 0 }, 1_000);
      await next.locks.withLock(KEY, { ttlMs: TTL_MS }, async () => {
        await next.dataSource.transaction(async (manager) => {
          const invoice = await manager.findOneOrFail(Invoice, { where: { id: '1' }, ...reading });
          await manager.save(Object.assign(invoice, { status: 'NEXT' }));
        });
      });
      proxy.thaw();
      expect(await late).toBe('rejected');
      expect(await plain.query("SELECT status FROM invoice WHERE id = '1'")).toEqual([{ status: 'NEXT' }]);
      for (const { dataSource, locks } of owners) {
        await locks.close(0);
        await dataSource.destroy();
      }
    });

    describe('does not terminate live sessions', () => {
      /**
       * Longer than the limit of a dead owner that pins the fence, and shorter than that of a session that has locked a
       * row.
       */
      const PAUSE_MS = 2_000;
      let dataSource: DataSource;
      let locks: LockService;

      beforeEach(async () => {
        await plain.query('DELETE FROM lock_fence');
        await plain.query('DELETE FROM invoice');
        await plain.getRepository(Invoice).insert({ id: '1', address: { city: 'Rome' } });
        dataSource = await connect(server.port, 'billing');
        locks = new LockService({ stores: { default: memoryStore() } });
        guardDataSource(dataSource, locks);
      });
      afterEach(async () => {
        await locks.close(0);
        await dataSource.destroy();
      });

      const write = (ttlMs = 30_000): Promise<unknown> =>
        locks.withLock(KEY, { ttlMs }, () =>
          dataSource.getRepository(Invoice).update({ id: '1' }, { status: 'NEXT' }),
        );

      it('that lock a row and call another service meanwhile', async () => {
        let written!: Promise<unknown>;
        await dataSource.transaction(async (manager) => {
          await manager.findOne(Invoice, { where: { id: '1' }, lock: { mode: 'pessimistic_write' } });
          written = elsewhere(() => write());
          await sleep(PAUSE_MS);
          expect(await manager.countBy(Invoice, { status: 'NEXT' })).toBe(0);
        });
        await written;
      });

      it('that only read, while a migration waits for them and all others for the migration', async () => {
        await write(); // the self-test needs the table, too
        let written!: Promise<unknown>;
        let migrated!: Promise<unknown>;
        await dataSource.transaction(async (manager) => {
          await manager.count(Invoice);
          migrated = plain.query('ALTER TABLE invoice ALTER status SET NOT NULL');
          await sleep(100);
          written = elsewhere(() => write());
          await sleep(PAUSE_MS);
          expect(await manager.count(Invoice)).toBe(1);
        });
        await Promise.all([written, migrated]);
      });

      it('that change the table, and compute something meanwhile', async () => {
        await write();
        let written!: Promise<unknown>;
        await plain.query('ALTER TABLE invoice OWNER TO billing');
        await dataSource.transaction(async (manager) => {
          await manager.query('ALTER TABLE invoice ALTER status SET NOT NULL');
          written = elsewhere(() => write(PAUSE_MS));
          await sleep(PAUSE_MS * 1.5);
          expect(await manager.count(Invoice)).toBe(1);
        });
        await written;
      });
    });
  },
);
