import { etcdStore } from 'nestjs-distributed-lock/etcd';

import { until } from '../../support/eventually.js';
import { Opened } from '../../support/opened.js';
import { describeWithServers, startCommandProxy, startEtcd } from '../../support/servers/index.js';

describeWithServers(['etcd'], 'the etcd store with a login', () => {
  const opened = new Opened();
  const claim = { key: 'a', ownerId: 'owner', ttlMs: 60_000 };

  /** The user may use the keys from `lock/a` to `lock/b`, and so cannot watch the whole prefix. */
  async function start(isEnabled = true) {
    const server = opened.server(await startEtcd());
    for (const name of ['root', 'app']) {
      await server.send('auth/user/add', { name, password: 'secret' });
      await server.send('auth/role/add', { name });
      await server.send('auth/user/grant', { user: name, role: name });
    }
    const perm = { permType: 'READWRITE', key: btoa('lock/a'), range_end: btoa('lock/b') };
    await server.send('auth/role/grant', { name: 'app', perm });
    if (isEnabled) await server.send('auth/enable', {});
    const proxy = opened.server(await startCommandProxy(server.url));
    const store = opened.store(
      etcdStore({ hosts: proxy.url, auth: { username: 'app', password: 'secret' } }),
    );
    return { server, proxy, store };
  }

  it('logs in again after a closed connection, and does not resend its command', async () => {
    const { proxy, store } = await start();
    await store.tryAcquire(claim, 20_000);
    const next = proxy.commands.length;
    const other = { ...claim, key: 'a2' };

    proxy.dropResponse(next);
    await expect(store.tryAcquire(other, 20_000)).rejects.toThrow('socket hang up');
    expect(proxy.commands).toHaveLength(next + 1);
    expect(await store.tryAcquire(other, 20_000)).toMatchObject({ kind: 'granted' });
    expect(proxy.commands[next + 1]).toBe('/v3/auth/authenticate');
  });

  it('works before authentication is turned on, and logs in afterwards', async () => {
    const { server, store } = await start(false);
    await store.open?.();
    expect(await store.tryAcquire(claim, 20_000)).toMatchObject({ kind: 'granted' });
    await server.send('auth/enable', {});
    expect(await store.renew([claim], 20_000)).toEqual(['renewed']);
    expect(await store.tryAcquire({ ...claim, key: 'a2' }, 20_000)).toMatchObject({ kind: 'granted' });
  });

  it('does not take a refused watch for a subscription', async () => {
    const { proxy, store } = await start();
    const wake = jest.fn();
    store.watch!('a', wake);
    await until(
      'it has tried three times',
      () => proxy.commands.filter((path) => path === '/v3/watch').length >= 3,
    );
    expect(wake).not.toHaveBeenCalled();
  });
});
