import { Logger } from '@nestjs/common';
import { Test } from '@nestjs/testing';
import {
  DistributedLockModule,
  IdempotencyService,
  LockService,
  type DistributedLockOptions,
} from 'nestjs-distributed-lock';

import { trusting } from '../../../stores/secured.js';
import { until } from '../../../support/eventually.js';
import { freePort } from '../../../support/servers/free-port.js';
import {
  describeWithServers,
  startPostgres,
  startProxy,
  startRedis,
} from '../../../support/servers/index.js';
import { LOGIN, startSecuredRedis } from '../../../support/servers/secured-stores.js';
import { lockServers } from '../../../support/stores.js';

const cleanUps: (() => unknown)[] = [];
let waits: string[];

beforeEach(() => {
  waits = [];
  jest.spyOn(Logger.prototype, 'warn').mockImplementation((text: unknown) => {
    if (String(text).includes('STORE_LATE')) waits.push(String(text));
  });
});

afterEach(async () => {
  for (const cleanUp of cleanUps.splice(0).reverse()) await cleanUp();
  jest.restoreAllMocks();
});

async function started<Server extends { stop(): Promise<void> }>(starting: Promise<Server>) {
  const server = await starting;
  cleanUps.push(() => server.stop());
  return server;
}

async function boot(options: DistributedLockOptions) {
  const app = await Test.createTestingModule({ imports: [DistributedLockModule.forRoot(options)] }).compile();
  cleanUps.push(() => app.close());
  return app.init();
}

/** Boots while the server's port is closed, and opens the port once the boot has said that it waits. */
async function bootBefore(server: { port: number }, optionsAt: (port: number) => DistributedLockOptions) {
  const proxy = await started(startProxy(server.port));
  proxy.cut();
  const booting = boot(optionsAt(proxy.port));
  await Promise.race([booting, until('the boot waits', () => waits.length > 0)]);
  await proxy.heal();
  return booting;
}

for (const server of lockServers) {
  describeWithServers([server.kind], `the boot, with ${server.kind} late`, () => {
    it('waits for it, and says so once', async () => {
      const address = (port: number) => server.place(port).replace(/^http:/, 'etcd:http:');
      const app = await bootBefore(await started(server.start()), (port) => ({
        store: address(port),
        bootWaitMs: 80_000,
      }));
      expect(await app.get(LockService).withLock('invoice:1', () => 'paid')).toBe('paid');
      expect(waits).toEqual([expect.stringMatching(/waits up to 80000 ms.*is unavailable.*bootWaitMs/)]);
    });
  });
}

describeWithServers(['redis', 'postgres'], 'the boot', () => {
  it('waits for a late idempotency store by default', async () => {
    const app = await bootBefore(await started(startRedis()), (port) => ({
      store: 'memory:',
      idempotency: { store: `redis://127.0.0.1:${port}` },
    }));
    expect(await app.get(IdempotencyService).runOnce('payout:1', {}, () => 'paid')).toBe('paid');
  });

  it.each([
    [0, 0],
    [5_000, 1],
  ])('fails after a bootWaitMs of %i', async (bootWaitMs, warnings) => {
    const store = `postgres://postgres@127.0.0.1:${await freePort()}/app`;
    await expect(boot({ store, bootWaitMs })).rejects.toMatchObject({ code: 'STORE_UNAVAILABLE' });
    expect(waits).toHaveLength(warnings);
  });

  it('does not wait with a wrong password, certificate, user or database', async () => {
    const [redis, postgres] = await Promise.all([started(startSecuredRedis()), started(startPostgres())]);
    const wrong = [
      [trusting(`rediss://app:wrong@localhost:${redis.port}`), 'rejected the login'],
      [
        trusting(
          `redlock:${Array(3)
            .fill(0)
            .map((_, db) => `rediss://app:wrong@localhost:${redis.port}/${db}`)
            .join()}`,
        ),
        'WRONGPASS',
      ],
      [`rediss://${LOGIN}@localhost:${redis.port}`, 'certificate check'],
      [`postgres://nobody@127.0.0.1:${postgres.port}/postgres`, 'rejected the login'],
      [`postgres://postgres@127.0.0.1:${postgres.port}/missing`, 'no such database'],
    ] as const;
    for (const [store, problem] of wrong) await expect(boot({ store })).rejects.toThrow(problem);
    expect(waits).toEqual([]);
  });
});
