import cluster from 'node:cluster';

import { LockService, memoryStore } from 'nestjs-distributed-lock';

import { databases } from '../../support/databases.js';
import { Opened } from '../../support/opened.js';
import { loggedApp, setNodeEnv } from './logged-app.js';

const opened = new Opened();
afterEach(() => jest.restoreAllMocks());

const sharedFile = async () => `sqlite:${opened.server(await databases.sqlite.start()).place}`;

describe('a store in memory', () => {
  it.each([
    ['store', { store: 'memory:' }],
    ['store', { store: memoryStore }],
    ['stores.jobs', { stores: { jobs: { url: 'memory:' } } }],
    ['idempotency.store', { idempotency: { store: 'memory:' } }],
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
    const { logged } = await loggedApp(opened, { store: 'memory:' });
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
