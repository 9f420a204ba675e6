import { Global, Module } from '@nestjs/common';
import { Test } from '@nestjs/testing';
import { DistributedLockModule, Idempotent, Locked, storesAt } from 'nestjs-distributed-lock';
import {
  createLockTables,
  DistributedLockTypeOrmModule,
  FencedBy,
  LockTokenColumn,
} from 'nestjs-distributed-lock/typeorm';
import { Column, DataSource, Entity, PrimaryColumn } from 'typeorm';

import { runCommand } from '../../../support/processes/command-line.js';
import { describeWithServers, startMariaDb, startPostgres } from '../../../support/servers/index.js';
import { databaseAt } from '../../../support/store-places.js';

@Entity('invoice')
@FencedBy('invoice:<id>')
class Invoice {
  @PrimaryColumn('varchar') id!: string;
  @Column('varchar') status!: string;
  @LockTokenColumn() lockToken!: number;
}

const cleanUps: (() => unknown)[] = [];

afterEach(async () => {
  for (const cleanUp of cleanUps.splice(0).reverse()) await cleanUp();
});

async function connected(source: DataSource) {
  await source.initialize();
  cleanUps.push(() => source.destroy());
  return source;
}

async function replica(url: string) {
  const dataSource = await connected(databaseAt(url, { poolSize: 2, entities: [Invoice] }));
  class Billing {
    @Idempotent('payment:<id>', { waitMs: 60_000 })
    @Locked('invoice:<id>', { waitMs: 60_000 })
    async pay(id: string) {
      await dataSource.manager.save(Invoice, { id, status: 'PAID' });
    }
  }
  @Global()
  @Module({ providers: [{ provide: DataSource, useValue: dataSource }], exports: [DataSource] })
  class Database {}
  const imports = [
    Database,
    DistributedLockModule.forRoot({ store: { url, poolSize: 1 } }),
    DistributedLockTypeOrmModule.forRoot({ poolSize: 1 }),
  ];
  const app = await Test.createTestingModule({ imports, providers: [Billing] }).compile();
  cleanUps.push(() => app.close());
  return (await app.init()).get(Billing);
}

const SERVERS = [
  {
    kind: 'postgres',
    start: startPostgres,
    own: 7,
    url: (user: string, port: number) => `postgres://${user}@127.0.0.1:${port}/postgres`,
    admin: 'postgres',
    createUser: (limit: number) => [
      `CREATE ROLE billing LOGIN CONNECTION LIMIT ${limit}`,
      'GRANT ALL ON ALL TABLES IN SCHEMA public TO billing',
    ],
  },
  {
    kind: 'mariadb',
    start: startMariaDb,
    own: 6,
    url: (user: string, port: number) => `mariadb://${user}@127.0.0.1:${port}/app`,
    admin: 'root',
    createUser: (limit: number) => [
      `CREATE USER billing WITH MAX_USER_CONNECTIONS ${limit}`,
      'GRANT ALL ON app.* TO billing',
    ],
  },
] as const;

for (const { kind, start, own, url: urlOf, admin, createUser } of SERVERS) {
  describeWithServers([kind], `a user of ${kind} with connections for two replicas`, () => {
    it('is confirmed by doctor, and serves their bursts', async () => {
      const server = await start();
      cleanUps.push(() => server.stop());
      const source = await connected(databaseAt(urlOf(admin, server.port), { entities: [Invoice] }));
      await source.synchronize();
      await createLockTables(source);
      await createLockTables(source, { only: 'journal' });
      const limit = 2 * (own + 2);
      for (const statement of createUser(limit)) await source.query(statement);
      const url = urlOf('billing', server.port);

      const doctor = (...flags: string[]) => runCommand(['doctor', ...flags], url);
      const sizes = ['--pool-size', '1', '--app-pool-size', '2'];
      const count = `limit of ${limit}. A replica opens up to ${own + 2}: ${own} for this library`;
      expect([
        await doctor(),
        await doctor('--replicas', '2', ...sizes),
        await doctor('--replicas', '3', ...sizes),
      ]).toMatchObject([
        { code: 0, said: expect.stringMatching(/Note: .*room for 0 replicas.*--replicas/) as string },
        { code: 0, said: expect.stringContaining(count) as string },
        { code: 1, said: expect.stringMatching(/^- .*3 replicas may need.*Lower poolSize/) as string },
      ]);

      const replicas = [await replica(url), await replica(url)];
      for (const burst of [1, 2, 3])
        await Promise.all(
          replicas.flatMap((billing, index) =>
            Array.from({ length: 30 }, (_, i) => billing.pay(`${burst}-${index}-${i}`)),
          ),
        );
      expect(await source.manager.countBy(Invoice, { status: 'PAID' })).toBe(180);
    });
  });
}

describe('poolSize beside a URL', () => {
  it.each([
    ['redis://127.0.0.1', 2, 'has no option poolSize'],
    ['postgres://127.0.0.1/app', 0, 'poolSize'],
  ])('is rejected for %s with %i', async (url, poolSize, message) => {
    await expect(storesAt(url, { poolSize })).rejects.toThrow(message);
  });
});
