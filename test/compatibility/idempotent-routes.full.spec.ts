import { ADAPTERS, API, ORDER_ROUTES, send } from '../nest/routes/api-behaviour.js';
import type { Commands } from '../nest/routes/api-process.js';
import { Opened } from '../support/opened.js';
import { describeWithServers, startRedis } from '../support/servers/index.js';
import { LAST_RELEASE, Replica } from './releases.js';

jest.setTimeout(180_000);

describeWithServers(['redis'], 'idempotentRoutes beside the class decorator of the last release', () => {
  const opened = new Opened();
  let old: Replica<Commands>;
  let present: Replica<Commands>;
  beforeAll(async () => {
    [old, present] = [new Replica(LAST_RELEASE, API), new Replica('present', API)];
    await old.do('useClassDecorator');
  });
  afterAll(() => Promise.all([old.kill(), present.kill()]));

  it.each(ADAPTERS)('replays records in both directions, on %s', async (adapter) => {
    const store = opened.server(await startRedis()).url;
    opened.atEnd(() => Promise.all([old.do('stopAll'), present.do('stopAll')]));
    const oldUrl = await old.do('start', adapter, { store });
    const newUrl = await present.do('start', adapter, { store, idempotentRoutes: true });
    const routes = adapter === 'Express' ? [...ORDER_ROUTES, 'POST /avatar'] : ORDER_ROUTES;
    for (const [key, first, second] of [
      ['upgrade', oldUrl, newUrl],
      ['rollback', newUrl, oldUrl],
    ] as const)
      for (const route of routes) {
        const { status, text } = await send(first, route, { key, user: 'ann' });
        const replay = { status, text, headers: { 'idempotent-replayed': 'true' } };
        expect(await send(second, route, { key, user: 'ann' })).toMatchObject(replay);
        expect((await send(second, route, { key, user: 'ann', item: 'desk' })).status).toBe(422);
      }
    expect([await old.do('runs', oldUrl), await present.do('runs', newUrl)]).toEqual([
      routes.length,
      routes.length,
    ]);
  });

  it('replays what a generated handler has stored under a business key on 0.8', async () => {
    const store = opened.server(await startRedis()).url;
    const writer = new Replica<Commands>('0.8', API);
    opened.atEnd(() => Promise.all([writer.kill(), present.do('stopAll')]));
    const [routes] = await Promise.all([
      writer.do('addBusinessKeyRoutes'),
      present.do('addBusinessKeyRoutes'),
    ]);
    const readmeOf08: object = { strict: '0.8' };
    const oldUrl = await writer.do('start', 'Express', { store, ...readmeOf08 });
    const texts = new Map<string, string>();
    for (const route of routes) texts.set(route, (await send(oldUrl, route, { user: 'ann' })).text);
    await writer.do('stopAll');

    const newUrl = await present.do('start', 'Express', { store });
    for (const [route, text] of texts) {
      expect(await send(newUrl, route, { user: 'ann' })).toMatchObject({ status: 201, text });
      expect((await send(newUrl, route, { user: 'ann', item: 'desk' })).status).toBe(422);
    }
    expect((await send(newUrl, 'POST /invoices/both', { user: 'bob' })).status).toBe(422);
    expect(await present.do('runs', newUrl)).toBe(0);
  });
});
