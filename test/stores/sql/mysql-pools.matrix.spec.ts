// Many pools open and close on one server, as those of tenants do. The server's own counters judge them.
import { sqlDatabase } from 'nestjs-distributed-lock/sql';

import { until } from '../../support/eventually.js';
import { Opened } from '../../support/opened.js';
import { describeWithServers, startMariaDb, startProxy } from '../../support/servers/index.js';
import { runSql, startSecuredSql } from '../../support/servers/secured-sql.js';

const POOLS = 12;
const TLS_HANDSHAKE = Buffer.from([0x16, 0x03]);
const TLS_HEADER_BYTES = 5;

const opened = new Opened();

async function connect(url: string) {
  const pool = await sqlDatabase(url).openPool(1);
  opened.atEnd(() => pool.close());
  const session = await pool.acquire();
  const [cipher] = (await session.query("SHOW STATUS LIKE 'Ssl_cipher'")) as { Value: string }[];
  session.release();
  return { pool, connection: session.connection, hasTls: Boolean(cipher?.Value) };
}

const connectAll = (url: string) => Promise.all(Array.from({ length: POOLS }, () => connect(url)));
const statusOf = async (url: string, name: string) =>
  Number((await runSql(url, `SHOW GLOBAL STATUS LIKE '${name}'`))[0]?.['Value']);
const untilAlone = (url: string) =>
  until('the other connections have closed', async () => (await statusOf(url, 'Threads_connected')) === 1);
const startWithTls = async () => (await startSecuredSql('mariadb')).server;

describeWithServers(['mariadb'], 'MySQL pools that open together', () => {
  it('break off only one handshake if the server has no TLS', async () => {
    const { url } = opened.server(await startMariaDb());
    const before = await statusOf(url, 'Aborted_connects');
    for (const { pool } of await connectAll(url)) await pool.close();
    await untilAlone(url);
    expect((await statusOf(url, 'Aborted_connects')) - before).toBe(1);
  });

  it('use TLS once the server offers it, even if the handshake of another pool fails', async () => {
    const [plain, secured] = [opened.server(await startMariaDb()), opened.server(await startWithTls())];
    let handshakesToBreak = 0;
    const proxy = opened.server(
      await startProxy(plain.port, (chunk) => {
        const start = chunk.indexOf(TLS_HANDSHAKE);
        if (start >= 0 && handshakesToBreak-- > 0) chunk.fill(0xff, start + TLS_HEADER_BYTES);
      }),
    );
    const url = `mysql://root@127.0.0.1:${proxy.port}/app`;
    const countTls = async () => (await connectAll(url)).filter(({ hasTls }) => hasTls).length;
    expect(await countTls()).toBe(0);
    proxy.redirectTo(secured.port);
    expect(await countTls()).toBe(POOLS);
    handshakesToBreak = 1;
    expect(await countTls()).toBe(POOLS - 1);
  });

  it.each([
    ['without TLS', startMariaDb],
    ['with TLS', startWithTls],
  ])('abort no idle connection %s, and reconnect', async (_, start) => {
    const { url } = opened.server(await start());
    await untilAlone(url);
    const before = await statusOf(url, 'Aborted_clients');
    const all = await connectAll(url);
    for (const { connection } of all) connection.stream?.setTimeout?.(1);
    await untilAlone(url);
    expect(await statusOf(url, 'Aborted_clients')).toBe(before);
    for (const { pool } of all) expect(await (await pool.acquire()).query('SELECT 1')).toHaveLength(1);
  });
});
