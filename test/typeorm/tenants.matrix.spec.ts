import { AsyncLocalStorage } from 'node:async_hooks';

import { DataSource } from 'typeorm';

import { LockService, memoryStore } from 'nestjs-distributed-lock';
import { createLockTables, fenced, guardDataSource } from 'nestjs-distributed-lock/typeorm';

import {
  describeWithServers,
  startPostgres,
  startProxy,
  type TcpProxy,
  type TestServer,
} from '../support/servers/index.js';
import { Invoice, InvoiceLine, Label } from '../support/invoices.js';

const TENANTS = Array.from({ length: 20 }, (_, i) => `tenant-${i + 1}`);
const KEY = 'invoice:1';

describeWithServers(['postgres'], 'Twenty tenants with a database each', () => {
  const caller = new AsyncLocalStorage<string>();
  const databases = new Map<string, DataSource>();
  let server: TestServer;
  let pathOfOne: TcpProxy;
  let locks: LockService;

  beforeAll(async () => {
    server = await startPostgres();
    pathOfOne = await startProxy(server.port);
    const admin = await new DataSource({ type: 'postgres', url: server.url }).initialize();
    locks = new LockService({ stores: { default: memoryStore() }, tenant: () => caller.getStore() });
    for (const tenant of TENANTS) {
      await admin.query(`CREATE DATABASE "${tenant}"`);
      const port = tenant === 'tenant-7' ? pathOfOne.port : server.port;
      const dataSource = await new DataSource({
        type: 'postgres',
        url: `postgres://postgres@127.0.0.1:${port}/${tenant}`,
        entities: [Invoice, InvoiceLine, Label],
        synchronize: true,
        poolErrorHandler: () => undefined,
      }).initialize();
      await createLockTables(dataSource);
      guardDataSource(dataSource, locks, { tenant });
      databases.set(tenant, dataSource);
    }
    await admin.destroy();
  });
  afterAll(async () => {
    await locks.close(0);
    await pathOfOne.heal();
    for (const dataSource of databases.values()) await dataSource.destroy();
    await pathOfOne.stop();
    await server.stop();
  });

  const pay = (tenant: string, database = tenant): Promise<unknown> =>
    caller.run(tenant, () =>
      locks.withLock(KEY, () =>
        databases
          .get(database)
          ?.getRepository(Invoice)
          .save({ id: '1', address: { city: tenant } }),
      ),
    );
  const fencesOf = async (tenant: string): Promise<readonly unknown[]> =>
    (await databases.get(tenant)?.query<unknown[]>('SELECT key FROM lock_fence')) ?? [];

  it('each take part in the locks of their own tenant only', async () => {
    await pay('tenant-1');
    expect(await fencesOf('tenant-1')).toHaveLength(1);
    for (const other of TENANTS.slice(1)) expect(await fencesOf(other)).toEqual([]);
  });

  it('reject a write under the lock of another tenant', async () => {
    const invoices = (databases.get('tenant-3') as DataSource).getRepository(Invoice);
    const rejection = { code: 'UNFENCED_WRITE' };
    await expect(pay('tenant-2', 'tenant-3')).rejects.toMatchObject(rejection);
    expect(await invoices.count()).toBe(0);

    await pay('tenant-3');
    await expect(pay('tenant-2', 'tenant-3')).rejects.toMatchObject(rejection);
    await caller.run('tenant-2', () =>
      locks.withLock(KEY, async () => {
        await expect(invoices.update({ id: '1' }, { paid: 1 })).rejects.toMatchObject(rejection);
        await expect(fenced(invoices).delete({ id: '1' })).rejects.toMatchObject(rejection);
      }),
    );
    expect(await invoices.find()).toMatchObject([{ id: '1', paid: 0, address: { city: 'tenant-3' } }]);
  });

  it('are unaffected when the database of one is unavailable', async () => {
    for (const tenant of TENANTS) await pay(tenant);
    pathOfOne.cut();
    const ended = await Promise.allSettled(TENANTS.map((tenant) => pay(tenant)));
    const failed = TENANTS.filter((_, i) => ended[i]?.status === 'rejected');
    expect(failed).toEqual(['tenant-7']);
    expect(ended[6]).toMatchObject({ reason: { code: 'STORE_UNAVAILABLE', outcome: 'not-started' } });
  });

  it('can be queried only for the locks that use them, if the databases have no tenant option', async () => {
    const shared = new LockService({ stores: { default: memoryStore() } });
    const open = (port: number): Promise<DataSource> =>
      new DataSource({
        type: 'postgres',
        url: `postgres://postgres@127.0.0.1:${port}/tenant-7`,
        entities: [Invoice, InvoiceLine, Label],
        poolErrorHandler: () => undefined,
      }).initialize();
    await pathOfOne.heal();
    const [one, another] = [await open(server.port), await open(pathOfOne.port)];
    for (const dataSource of [one, another]) guardDataSource(dataSource, shared, { fenceOnAcquire: false });
    const save = (dataSource: DataSource): Promise<unknown> =>
      shared.withLock('invoice:2', { ttlMs: 3_000 }, () =>
        dataSource.getRepository(Invoice).save({ id: '2', paid: 1 }),
      );
    await save(another);
    pathOfOne.cut();
    await save(one);
    await expect(save(another)).rejects.toMatchObject({
      code: 'STORE_UNAVAILABLE',
      message: expect.stringContaining('This statement was not sent') as string,
    });
    await shared.close(0);
    await pathOfOne.heal();
    for (const dataSource of [one, another]) await dataSource.destroy();
  });

  it('need locks that know tenants', async () => {
    const dataSource = await new DataSource({
      type: 'postgres',
      url: server.url,
      entities: [Label],
    }).initialize();
    const alone = new LockService({ stores: { default: memoryStore() } });
    expect(() => guardDataSource(dataSource, alone, { tenant: 'tenant-1' })).toThrow(
      expect.objectContaining({
        code: 'LOCK_CONFIG_INVALID',
        message: expect.stringContaining('tenant: () =>'),
      }),
    );
    await dataSource.destroy();
  });
});
