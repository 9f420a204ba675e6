import { Redis } from 'ioredis';

import { Replica } from '../../compatibility/releases.js';
import { until } from '../../support/eventually.js';
import { Opened } from '../../support/opened.js';
import { describeWithServers, startRedis } from '../../support/servers/index.js';
import { ADAPTERS, API, describeApi, ORDER_ROUTES, send } from './api-behaviour.js';
import type { Commands } from './api-process.js';

jest.setTimeout(120_000);

describeWithServers(['redis'], 'an existing API with idempotentRoutes', () => {
  const opened = new Opened();
  let api: Replica<Commands>;
  beforeAll(() => void (api = new Replica('present', API)));
  afterAll(() => api.kill());

  describeApi(() => api);

  it.each(ADAPTERS)(
    "runs unprotected with onUnavailable: 'run' until the store is back, on %s",
    async (adapter) => {
      const redis = opened.server(await startRedis());
      const options = {
        store: redis.url,
        idempotentRoutes: { onUnavailable: 'run' },
        httpExceptions: true,
        defaults: { waitMs: 0 },
      } as const;
      const url = await api.do('start', adapter, options);
      opened.atEnd(() => api.do('stopAll'));
      const order = (key: string) => send(url, 'POST /orders', { key, user: 'ann' });
      await redis.kill();
      expect([await order('a'), await order('a')]).toMatchObject([{ status: 201 }, { status: 201 }]);
      expect((await send(url, 'PUT /orders/1', { key: 'a', user: 'ann' })).status).toBe(503);
      expect(await api.do('runs', url)).toBe(2);
      expect(await api.do('warnings')).toContainEqual(expect.stringContaining('[RUNNING_UNPROTECTED]'));

      await redis.start();
      await until('a request is protected', async () => 'idempotency-status' in (await order('b')).headers);
      expect((await order('b')).headers).toHaveProperty('idempotent-replayed');
    },
  );

  it.each(ADAPTERS)('sends no command for a request without a key, on %s', async (adapter) => {
    const store = opened.server(await startRedis()).url;
    const url = await api.do('start', adapter, { store, idempotentRoutes: true });
    const redis = new Redis(store);
    opened.atEnd(() => Promise.all([redis.quit(), api.do('stopAll')]));
    async function commandsFor(key?: string) {
      await redis.config('RESETSTAT');
      for (const route of ORDER_ROUTES.filter((one) => !one.startsWith('PUT')))
        await send(url, route, { key, user: 'ann' });
      return (await redis.info('commandstats')).match(/(?<=cmdstat_)(?!config|ping)\w+/g) ?? [];
    }
    expect(await commandsFor()).toEqual([]);
    expect(await commandsFor('k')).not.toEqual([]);
  });
});
