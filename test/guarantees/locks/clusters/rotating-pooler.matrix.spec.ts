// A pooler that gives each statement to another server, as PgCat does with reads. Here, PgBouncer takes its connections
// in turn, and one of them leads to a standby.

import { Client } from 'pg';

import { Opened } from '../../../support/opened.js';
import {
  describeWithServers,
  startPgBouncer,
  startPostgres,
  startProxy,
} from '../../../support/servers/index.js';
import { audit, migrate } from './loans.js';

const CONNECTIONS = 8;

describeWithServers(['postgres', 'pgbouncer'], 'Behind a pooler that rotates its servers', () => {
  const opened = new Opened();

  it('finds the standby, although most statements reach the primary', async () => {
    const primary = opened.server(await startPostgres());
    await (await migrate(primary.url)).destroy();
    const standby = opened.server(await startPostgres({ standbyOf: primary.port }));
    const proxy = opened.server(await startProxy(primary.port));
    const pooler = opened.server(
      await startPgBouncer(proxy, CONNECTIONS, 'transaction', { server_round_robin: 1 }),
    );
    // Each open transaction makes the pooler open one more connection.
    const clients = Array.from({ length: CONNECTIONS }, () => new Client(pooler.url));
    for (const client of clients) {
      if (client === clients.at(-1)) proxy.redirectTo(standby.port);
      await client.connect();
      await client.query('BEGIN');
    }
    for (const client of clients) await client.query('COMMIT').then(() => client.end());

    // Once in 500 times, the random process id of PgBouncer looks like a real one, and the read is not repeated.
    const run = () => audit(pooler.url, { store: primary.url });
    const reports = [await run(), await run(), await run()];

    const rejections = reports.filter(({ isFine, text }) => !isFine && text.includes('several servers'));
    expect(rejections.length).toBeGreaterThanOrEqual(2);
  });
});
