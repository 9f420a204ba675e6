// The first lock of a process, which also waits until the fence has connected to its database.
import { ManualClock } from 'nestjs-distributed-lock/testing';

import { describeOnDatabases } from '../../support/databases.js';
import { deferred } from '../../support/deferred.js';
import { Opened } from '../../support/opened.js';
import { Owners } from '../../support/owners.js';
import { startProxy, type TcpProxy } from '../../support/servers/tcp-proxy.js';

const TTL_MS = 900;
/** The timeout for raising a fence is a third of the TTL. */
const LOGIN_MS = 600;

describeOnDatabases(['postgres'], 'The first lock', (start) => {
  const opened = new Opened();

  it('waits for a login that takes longer than the timeout for raising its fence', async () => {
    const owners = await Owners.on(await start());
    const url = new URL(owners.database.place);
    const secondLogin = deferred();
    let logins = 0;
    const proxy: TcpProxy = await startProxy(Number(url.port), (chunk) => {
      if (!chunk.includes('user\0') || (logins += 1) !== 2) return;
      proxy.freeze();
      secondLogin.resolve();
    });
    url.port = String(opened.server(proxy).port);
    opened.atEnd(() => owners.stop());
    const clock = new ManualClock();
    // The application has one connection, so the second login is that of the fence.
    const { locks } = await owners.add({ clock }, { url: url.href, poolSize: 1 });

    const outcome = locks.withLock('invoice:1', { ttlMs: TTL_MS }, () => 'ran').catch(({ code }) => code);
    await secondLogin.promise;
    await clock.advance(LOGIN_MS);
    proxy.thaw();

    expect(await outcome).toBe('ran');
  });
});
