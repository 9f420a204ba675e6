import cluster from 'node:cluster';

import { Idempotent, LockService, memoryIdempotencyStore, memoryStore } from 'nestjs-distributed-lock';

import { databases } from '../../support/databases.js';
import { Opened } from '../../support/opened.js';
import { loggedApp, setNodeEnv } from './logged-app.js';

const opened = new Opened();
afterEach(() => jest.restoreAllMocks());

const sharedFile = async () => `sqlite:${opened.server(await databases.sqlite.start()).place}`;

describe("the URL 'memory:'", () => {
  const rejection = (option: string) => ({
    code: 'LOCK_CONFIG_INVALID',
    message: expect.stringContaining(`and ${option} is 'memory:'`),
  });

  it.each([
    ['store', { store: 'memory:' }],
    ['store', { store: { url: 'memory:' } }],
    ['idempotency.store', { idempotency: { store: 'memory:' } }],
  ])('fails the boot in production as %s: %j', async (option, options) => {
    setNodeEnv('production');
    const booted = loggedApp(opened, { store: await sharedFile(), ...options });
    await expect(booted).rejects.toMatchObject(rejection(option));
  });

  const POD = { KUBERNETES_SERVICE_HOST: '10.0.0.1' };

  it.each([{ NODE_ENV: 'prod' }, { NODE_ENV: 'Production-EU' }, POD, { DYNO: 'web.1', NODE_ENV: '' }])(
    'fails the boot on a host: %j',
    async (variables) => {
      jest.replaceProperty(process, 'env', variables);
      await expect(loggedApp(opened, { store: 'memory:' })).rejects.toMatchObject(rejection('store'));
    },
  );

  it.each([
    {},
    { ...POD, NODE_ENV: 'development' },
    { ...POD, CI: 'true' },
    { ...POD, NODE_TEST_CONTEXT: 'child' },
  ])('boots in development and in tests: %j', async (variables) => {
    jest.replaceProperty(process, 'env', variables);
    const { app } = await loggedApp(opened, { store: 'memory:' });
    expect(await app.get(LockService).withLock('report', () => 'locked')).toBe('locked');
  });

  it('fails the boot in development only in a cluster worker', async () => {
    setNodeEnv('development');
    await loggedApp(opened, { store: 'memory:' });
    jest.replaceProperty(cluster, 'isWorker', true);
    await expect(loggedApp(opened, { store: 'memory:' })).rejects.toMatchObject(rejection('store'));
  });

  it.each(['memory:', undefined])(
    'as %s, names the factories with which one process pays once',
    async (store) => {
      setNodeEnv('production');
      await expect(loggedApp(opened, { store })).rejects.toThrow(
        'store: memoryStore(), idempotency: { store: memoryIdempotencyStore() }',
      );
      const paid: number[] = [];
      class Payouts {
        @Idempotent('payout:<id>')
        async pay(id: number): Promise<void> {
          paid.push(id);
        }
      }
      const advised = { store: memoryStore(), idempotency: { store: memoryIdempotencyStore() } };
      const { app } = await loggedApp(opened, advised, { providers: [Payouts] });
      for (const id of [7, 7]) await app.get(Payouts).pay(id);
      expect(paid).toEqual([7]);
    },
  );
});

describe('a store in memory', () => {
  it.each([
    ['store', { store: memoryStore }],
    ['stores.jobs', { stores: { jobs: { url: 'memory:' } } }],
    ['idempotency.store', { idempotency: { store: memoryIdempotencyStore } }],
  ])('warns in production, and names the option %s', async (option, options) => {
    setNodeEnv('production');
    const { logged } = await loggedApp(opened, { store: await sharedFile(), ...options });
    expect(logged('STORE_IN_MEMORY')).toEqual([expect.stringContaining(`in memory: ${option}. `)]);
  });

  it.each([
    [true, 1],
    [false, 0],
  ])('warns in development only in a cluster worker (%s)', async (isWorker, warnings) => {
    setNodeEnv('development');
    jest.replaceProperty(cluster, 'isWorker', isWorker);
    const { logged } = await loggedApp(opened, { store: memoryStore() });
    expect(logged('STORE_IN_MEMORY')).toHaveLength(warnings);
  });

  it('can be replaced by the advised SQLite file, which two applications share', async () => {
    setNodeEnv('production');
    const store = await sharedFile();
    const [one, two] = [await loggedApp(opened, { store }), await loggedApp(opened, { store })];
    const lease = await one.app.get(LockService).acquire('report');
    expect(await two.app.get(LockService).tryAcquire('report')).toBeNull();
    await lease.release();
    expect([one, two].flatMap(({ logged }) => logged('STORE_IN_MEMORY'))).toEqual([]);
  });
});
