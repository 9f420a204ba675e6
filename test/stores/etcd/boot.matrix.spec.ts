import { once } from 'node:events';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';

import { LockService, type LockStore } from 'nestjs-distributed-lock';
import { etcdStore } from 'nestjs-distributed-lock/etcd';

import { eventually } from '../../support/eventually.js';
import { runCommand } from '../../support/processes/command-line.js';
import { freePort } from '../../support/servers/free-port.js';
import { describeWithServers, startEtcd } from '../../support/servers/index.js';

describeWithServers(['etcd'], 'the etcd store at boot', () => {
  /** Ended after each test, also when it failed. */
  const ends: (() => Promise<unknown>)[] = [];
  afterEach(async () => {
    for (const end of ends.splice(0).reverse()) await end();
  });

  it('names the address of an unreachable server', async () => {
    const nowhere = storeAt(await freePort());
    await expect(nowhere.open?.()).rejects.toMatchObject({ code: 'STORE_UNAVAILABLE' });
  });

  it('reports a missing gateway if another kind of server responds', async () => {
    const other = createServer((_, response) => response.writeHead(404).end('404 page not found'));
    other.listen(0, '127.0.0.1');
    await once(other, 'listening');
    ends.push(async () => void other.close());
    await expect(storeAt((other.address() as AddressInfo).port).open?.()).rejects.toMatchObject({
      code: 'LOCK_CONFIG_INVALID',
      message: expect.stringContaining('enable-grpc-gateway'),
    });
  });

  it.each([
    [9, 'etcdserver: rpc not supported for learner'],
    [2, 'not a primary lessor'],
  ])('goes on to the next host if a member answers with code %i, "%s"', async (code, message) => {
    const member = createServer((_, response) =>
      response.writeHead(400).end(JSON.stringify({ code, message })),
    );
    await once(member.listen(0, '127.0.0.1'), 'listening');
    const server = await startEtcd();
    const store = etcdStore({
      hosts: [`http://127.0.0.1:${(member.address() as AddressInfo).port}`, server.url],
    });
    ends.push(
      async () => member.close(),
      () => server.stop(),
      () => store.close(),
    );
    await store.open?.();
    expect(await store.tryAcquire({ key: 'k', ownerId: 'a', ttlMs: 60_000 }, 20_000)).toMatchObject({
      kind: 'granted',
    });
  });

  it("detects the server's minimum lease, and rejects a shorter TTL", async () => {
    const slow = await startEtcd({ electionMs: 2_000 });
    ends.push(() => slow.stop());
    const service = new LockService({ stores: { default: storeAt(slow.port) } });
    await service.open();
    await expect(service.acquire('k', { ttlMs: 2_500 })).rejects.toMatchObject({
      code: 'LOCK_CONFIG_INVALID',
      message: expect.stringContaining('at least 3000'),
    });
    await (await service.acquire('k', { ttlMs: 3_000 })).release();
    await service.close(0);
  });

  it('lets doctor name the cure of a full server, after which tokens still rise', async () => {
    const server = await startEtcd({ quotaBytes: 2 ** 20 });
    ends.push(() => server.stop());
    const service = new LockService({ stores: { default: storeAt(server.port) } });
    ends.push(() => service.close(0));
    const nextToken = () => service.withLock('k', ({ token }) => token);
    const doctor = () => runCommand(['doctor'], `etcd:${server.url}`);
    const before = await nextToken();
    const filler = { key: btoa('filler'), value: btoa('x'.repeat(100_000)) };
    await eventually(() => expect(server.send('kv/put', filler)).rejects.toThrow('space exceeded'));
    const { said, complained } = await doctor();
    expect(said + complained).toMatch(/compact.*defrag.*alarm disarm.*--auto-compaction-retention/);

    const { header } = await server.send('maintenance/status', {});
    const { revision, member_id: memberID } = header as Record<string, string>;
    await server.send('kv/compaction', { revision, physical: true });
    await server.send('maintenance/defragment', {});
    await server.send('maintenance/alarm', { action: 'DEACTIVATE', alarm: 'NOSPACE', memberID });
    expect(await doctor()).toMatchObject({ code: 0 });
    expect(await nextToken()).toBeGreaterThan(before);
  });

  function storeAt(port: number): LockStore {
    const store = etcdStore({ hosts: `http://127.0.0.1:${port}` });
    ends.push(() => store.close());
    return store;
  }
});
