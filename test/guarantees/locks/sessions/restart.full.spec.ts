// After a restart, MySQL gives out the ids of dropped sessions again.
import { createConnection } from 'mysql2/promise';
import { sqlDatabase, sqlStore } from 'nestjs-distributed-lock/sql';

import { Opened } from '../../../support/opened.js';
import { describeWithServers, startMariaDb, startProxy } from '../../../support/servers/index.js';

const opened = new Opened();
const SESSION_ID = 50;

/** A new server, whose next session gets `SESSION_ID`. */
async function freshServer() {
  const server = opened.server(await startMariaDb());
  const creator = sqlStore({ database: sqlDatabase(server.url, { createTables: true }) });
  await creator.open?.();
  await creator.close();
  for (let id = 0; id < SESSION_ID - 1;) {
    const other = await createConnection(server.url);
    id = other.threadId;
    await other.end();
  }
  return server;
}

describeWithServers(['mariadb'], 'A pool whose new session has the id of its dropped ones', () => {
  it('does not count itself', async () => {
    const [healthy, ...hanging] = await Promise.all([
      freshServer(),
      freshServer(),
      freshServer(),
      freshServer(),
    ]);
    const proxy = opened.server(await startProxy(healthy.port));
    const store = opened.store(
      sqlStore({ database: `mysql://root@127.0.0.1:${proxy.port}/app?ssl-mode=DISABLED`, poolSize: 1 }),
    );
    const acquire = (timeoutMs: number) =>
      store.tryAcquire({ key: 'a', ownerId: 'a1', ttlMs: 60_000 }, timeoutMs);
    for (const server of hanging) {
      proxy.redirectTo(server.port);
      await acquire(60_000);
      proxy.dropReplies(1);
      await expect(acquire(1_000)).rejects.toThrow('closed');
    }
    proxy.redirectTo(healthy.port);
    expect(await acquire(60_000)).toMatchObject({ kind: 'granted' });
  });
});
