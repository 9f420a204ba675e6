// The benchmark compares this library with a hand-written fence. That is only fair if it rejects stale writes.
import { Redis } from 'ioredis';
import { Client } from 'pg';
import { DataSource, EntitySchema } from 'typeorm';

import { tokenLock, tunedFence, type Fence } from '../../bench/requests/hand-written-fence.mjs';
import { describeWithServers } from '../support/servers/describe-with-servers.js';
import { startPostgres, type PostgresServer } from '../support/servers/postgres-server.js';
import { startRedis, type RedisServer } from '../support/servers/redis-server.js';

const Invoice = new EntitySchema<{ id: string; status: string }>({
  name: 'invoice',
  columns: { id: { type: 'text', primary: true }, status: { type: 'text' } },
});

let servers: [PostgresServer, RedisServer];
let database: DataSource;
let connection: Client;
let redis: Redis;

const statusOf = async (id: string) => (await database.manager.findOneByOrFail(Invoice, { id })).status;

describeWithServers(['postgres', 'redis'], 'the hand-written fence', () => {
  let fence: Fence;

  beforeAll(async () => {
    servers = await Promise.all([startPostgres(), startRedis()]);
    const [{ url }, redisServer] = servers;
    database = await new DataSource({ type: 'postgres', url, entities: [Invoice] }).initialize();
    connection = new Client(url);
    await connection.connect();
    redis = new Redis(redisServer.url);
  });

  afterAll(async () => {
    await Promise.all([database.destroy(), connection.end(), redis.quit()]);
    await Promise.all(servers.map((server) => server.stop()));
  });

  beforeEach(async () => {
    await database.synchronize(true);
    await database.manager.insert(
      Invoice,
      ['1', '2'].map((id) => ({ id, status: 'OPEN' })),
    );
    fence = await tunedFence(database, connection);
  });

  it('rejects a stale write before and after the write of the new owner', async () => {
    const withLock = tokenLock(redis);
    await withLock('invoice:1', async (stale) => {
      await fence.raise('1', stale);
      await expect(withLock('invoice:1', async () => undefined)).rejects.toThrow('is locked');
      await redis.del('invoice:1'); // the lease expires
      await withLock('invoice:1', async (token) => {
        await fence.raise('1', token);
        await expect(fence.update('1', stale, { status: 'VOID' })).rejects.toThrow('is stale');
        expect(await statusOf('1')).toBe('OPEN');
        await fence.update('1', token, { status: 'PAID' });
      });
      await expect(fence.update('1', stale, { status: 'VOID' })).rejects.toThrow('is stale');
    });
    expect([await statusOf('1'), await statusOf('2')]).toEqual(['PAID', 'OPEN']);
  });

  it('rejects a late raise of an older token, and no other raise beside it', async () => {
    await fence.raise('1', 5);
    const raises = await Promise.allSettled([fence.raise('1', 4), fence.raise('2', 3)]);
    expect(raises.map(({ status }) => status)).toEqual(['rejected', 'fulfilled']);
    await expect(fence.update('1', 4, { status: 'VOID' })).rejects.toThrow('is stale');
    await fence.update('1', 5, { status: 'PAID' });
    expect(await statusOf('1')).toBe('PAID');
  });

  it('keeps the higher of two concurrent tokens', async () => {
    await Promise.allSettled([fence.raise('1', 7), fence.raise('1', 6)]);
    await expect(fence.update('1', 6, { status: 'VOID' })).rejects.toThrow('is stale');
    await fence.update('1', 7, { status: 'PAID' });
    expect(await statusOf('1')).toBe('PAID');
  });
});
