// The application's ioredis client has `lazyConnect`, and the application connects it when it likes.
import { Redis } from 'ioredis';
import { LockService } from 'nestjs-distributed-lock';
import { redisStore } from 'nestjs-distributed-lock/redis';

import { loggedApp } from '../../nest/setups/logged-app.js';
import { eventually } from '../../support/eventually.js';
import { Opened } from '../../support/opened.js';
import { describeWithServers, startRedis } from '../../support/servers/index.js';
import { redisCommand } from '../../support/servers/redis-command.js';

describeWithServers(['redis'], 'a client with lazyConnect', () => {
  const opened = new Opened();

  async function boot(onModuleInit: (client: Redis) => unknown = () => undefined) {
    const { url, port } = opened.server(await startRedis());
    const client = new Redis(url, { lazyConnect: true, connectionName: 'shop' });
    opened.atEnd(async () => client.disconnect());
    const providers = [{ provide: 'redis', useValue: { onModuleInit: () => onModuleInit(client) } }];
    const { app, close } = await loggedApp(opened, { store: redisStore({ client }) }, { providers });
    const expectConnections = (count: number) =>
      eventually(async () =>
        expect(String(await redisCommand(port, 'CLIENT', 'LIST')).match(/name=shop/g) ?? []).toHaveLength(
          count,
        ),
      );
    return { client, close, locks: app.get(LockService), expectConnections };
  }

  it('can be connected in a hook, and is then the only connection', async () => {
    const { locks, expectConnections } = await boot((client) => client.connect());
    expect(await locks.withLock('report', () => 'locked')).toBe('locked');
    await expectConnections(1);
  });

  it('can be connected while a lock is held, which it then releases', async () => {
    const { client, locks, expectConnections } = await boot();
    await locks.withLock('report', () => client.connect());
    expect(await locks.withLock('report', { waitMs: 0 }, () => 'locked')).toBe('locked');
    await expectConnections(1);
  });

  it.each(['the application', 'the client'])('leaves no connection after %s is closed', async (what) => {
    const { client, close, locks, expectConnections } = await boot();
    await locks.withLock('report', () => undefined);
    expect(client.status).toBe('wait');
    await (what === 'the client' ? client.disconnect() : close());
    await expectConnections(0);
  });
});
