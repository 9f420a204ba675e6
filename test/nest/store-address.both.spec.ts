import { setTimeout as sleep } from 'node:timers/promises';

import { Injectable } from '@nestjs/common';
import { Test, type TestingModule } from '@nestjs/testing';
import {
  DistributedLockModule,
  IdempotencyService,
  Idempotent,
  Locked,
  LockService,
  storesAt,
  type DistributedLockOptions,
} from 'nestjs-distributed-lock';

import { createLockTables } from 'nestjs-distributed-lock/typeorm';

import { databases, type TestDatabase } from '../support/databases.js';
import { describeWithServers, startEtcd, startRedis, type TestServer } from '../support/servers/index.js';

@Injectable()
class Billing {
  charged = 0;

  @Locked('invoice:<id>')
  settle(id: string): Promise<string> {
    return Promise.resolve(`settled ${id}`);
  }

  @Idempotent('payment:<id>')
  charge(id: string): Promise<string> {
    this.charged += 1;
    return Promise.resolve(`charged ${id}`);
  }
}

const apps: TestingModule[] = [];

async function boot(
  options: DistributedLockOptions,
  ...providers: (typeof Billing)[]
): Promise<TestingModule> {
  const imports = [DistributedLockModule.forRoot(options)];
  const app = await Test.createTestingModule({ imports, providers }).compile();
  apps.push(app);
  return app.init();
}

/** One more process of the same application, which replays the result of the first. */
async function expectShared(store: string): Promise<void> {
  const [one, two] = [await boot({ store }, Billing), await boot({ store }, Billing)];
  expect(await one.get(Billing).charge('7')).toBe('charged 7');
  expect(await two.get(Billing).charge('7')).toBe('charged 7');
  expect([one.get(Billing).charged, two.get(Billing).charged]).toEqual([1, 0]);
  const lease = await one.get(LockService).acquire('invoice:7');
  expect(await two.get(LockService).tryAcquire('invoice:7')).toBeNull();
  await lease.release();
  expect(await two.get(Billing).settle('7')).toBe('settled 7');
}

async function inProduction<T>(work: () => Promise<T>): Promise<T> {
  const before = process.env['NODE_ENV'];
  process.env['NODE_ENV'] = 'production';
  try {
    return await work();
  } finally {
    process.env['NODE_ENV'] = before;
  }
}

afterEach(async () => {
  await Promise.all(apps.splice(0).map((app) => app.close()));
});

describe('a store that is undefined', () => {
  it.each([{}, { store: undefined }])(
    'fails the boot, and the error names the choices: %p',
    async (options) => {
      await expect(boot(options)).rejects.toThrow(/No store is set.*postgres:\/\/localhost.*memory:/);
    },
  );
});

it('memory: serves a single process, also for idempotent calls', async () => {
  const billing = (await boot({ store: 'memory:' }, Billing)).get(Billing);
  expect(await billing.settle('1')).toBe('settled 1');
  expect([await billing.charge('1'), await billing.charge('1')]).toEqual(['charged 1', 'charged 1']);
  expect(billing.charged).toBe(1);
});

describeWithServers(['redis', 'etcd'], 'the address of a server', () => {
  let redis: TestServer;
  let etcd: TestServer;

  beforeAll(async () => {
    [redis, etcd] = await Promise.all([startRedis(), startEtcd()]);
  });

  afterAll(() => Promise.all([redis.stop(), etcd.stop()]));

  it('provides locks and records that all processes share, and each application has connections of its own', async () => {
    await expectShared(redis.url);
    await apps.shift()?.close();
    expect(await apps[0]?.get(Billing).settle('8')).toBe('settled 8');
  });

  it('needs an idempotency store if other idempotency options are given', async () => {
    const idempotency = { defaults: { waitMs: 0 } };
    await expect(boot({ store: `etcd:${etcd.url}`, idempotency })).rejects.toThrow(
      /idempotency\.store is no idempotency store/,
    );
    const app = await boot({ store: redis.url, idempotency }, Billing);
    expect(await app.get(Billing).charge('9')).toBe('charged 9');
  });

  it('may be listed under "stores" as well', async () => {
    const app = await boot({ store: 'memory:', stores: { shared: redis.url } });
    await app.get(LockService).withLock('report', { store: 'shared' }, (lease) => {
      expect(lease.storeId).toBe('redis:shared');
    });
  });

  it('of a server that keeps locks only says at boot what @Idempotent needs', async () => {
    const store = `etcd:${etcd.url}`;
    await expect(boot({ store }, Billing)).rejects.toThrow(
      /Billing\.charge has @Idempotent.*no store for its results.*idempotency: \{ store/s,
    );
    const app = await boot({ store });
    expect(app.get(IdempotencyService, { strict: false })).toBeNull();
  });
});

describe.each(['sqlite', 'postgres', 'mariadb', 'mysql'] as const)('the address of a database', (kind) => {
  const { name, servers } = databases[kind];

  describeWithServers(servers, `on ${name}`, () => {
    let database: TestDatabase;
    let address: string;

    beforeEach(async () => {
      database = await databases[kind].start();
      address = kind === 'sqlite' ? `sqlite:${database.place}` : database.place;
    });

    afterEach(() => database.stop());

    it('provides locks and records, and creates its tables in development', async () => {
      await expectShared(address);
    });

    if (kind !== 'sqlite') {
      it('says in production what the migration has to call when a table is missing', async () => {
        const { locks } = await storesAt(address, { migrationMs: 0 });
        await expect(locks.open?.()).rejects.toThrow(
          /"lock_lease" cannot be used.*in a migration: await createLockTables\(runner\)/s,
        );
        await locks.close();
      });

      it('waits in production for a migration that runs at the same time', async () => {
        await inProduction(async () => {
          const booted = boot({ store: address }, Billing);
          await expect(Promise.race([booted, sleep(700, 'waits')])).resolves.toBe('waits');
          await createLockTables(database.source());
          expect(await (await booted).get(Billing).settle('1')).toBe('settled 1');
        });
      });
    }
  });
});
