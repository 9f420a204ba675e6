// What a pool does if a login or a close gets no response. The model in `model/` has more faults, but no real driver.
import { once } from 'node:events';
import { type AddressInfo, createServer, type Socket } from 'node:net';

import { OwnConnections, sqlDatabase } from '../../../../libs/distributed-lock/test/connection-internals.js';
import { describeBehindPgBouncer, describeOnDatabases } from '../../../support/databases.js';
import { until } from '../../../support/eventually.js';
import { Opened } from '../../../support/opened.js';
import { describeWithServers } from '../../../support/servers/describe-with-servers.js';
import { startProxy } from '../../../support/servers/index.js';
import { startSecuredSql } from '../../../support/servers/secured-sql.js';

const TITLE = 'A pool with two connections';
const LONG_MS = 60_000;

function testSilence(urlOf: (opened: Opened) => Promise<string>, needsTls = false) {
  const opened = new Opened();

  async function setUp() {
    const url = new URL(await urlOf(opened));
    const serverPort = Number(url.port);
    const proxy = opened.server(await startProxy(serverPort));
    url.port = String(proxy.port);
    const pool = new OwnConnections(sqlDatabase(url.href), 2);
    opened.atEnd(() => pool.close());
    const select = (timeoutMs = LONG_MS) =>
      pool.run(timeoutMs, (session) => session.query('SELECT 1')).then(() => 'ok', String);
    const socket = await pool.run(LONG_MS, async ({ connection }) => {
      return (connection.stream ?? connection.connection?.stream) as Socket;
    });
    if (needsTls && !('encrypted' in socket)) throw new Error('The connection has no TLS.');

    /** Resolves when the next login has reached a listener that never responds. Later ones reach the server. */
    const loseNextLogin = async () => {
      const silent = createServer().listen(0, '127.0.0.1');
      await once(silent, 'listening');
      proxy.redirectTo((silent.address() as AddressInfo).port);
      proxy.cut();
      await proxy.heal();
      await until('the pool has lost its connection', () => socket.destroyed);
      const arrival = once(silent, 'connection').then(([login]: Socket[]) => {
        silent.close();
        proxy.redirectTo(serverPort);
        opened.atEnd(() => login!.destroy());
        login!.on('error', () => undefined); // The pool may reset it.
      });
      return { arrival };
    };
    return { pool, proxy, socket, select, loseNextLogin };
  }

  it('runs a statement on another connection while its login gets no response', async () => {
    const { select, loseNextLogin } = await setUp();
    const { arrival } = await loseNextLogin();
    const first = select();
    await arrival;
    expect(await Promise.all([first, select()])).toEqual(['ok', 'ok']);
  });

  it('names the login for which a statement has waited, and then logs in again', async () => {
    const { select, loseNextLogin } = await setUp();
    const { arrival } = await loseNextLogin();
    expect(await select(300)).toContain('before the database responded to a login');
    await arrival;
    expect(await select()).toBe('ok');
  });

  it('ends its socket when it closes, although the server does not respond', async () => {
    const { pool, proxy, socket } = await setUp();
    proxy.freeze();
    await pool.close();
    await until('the socket is closed', () => socket.destroyed);
    expect(socket.writableFinished).toBe(true);
  });
}

describeOnDatabases(['postgres', 'mariadb', 'mysql'], TITLE, (start, _, kind) =>
  testSilence(async (opened) => opened.server(await start()).place, kind === 'mysql'),
);

describeBehindPgBouncer(TITLE, (start) => testSilence(async (opened) => opened.server(await start()).place));

describeWithServers(['postgres'], `${TITLE}, on PostgreSQL with TLS`, () => {
  let secured: Awaited<ReturnType<typeof startSecuredSql>>;
  beforeAll(async () => void (secured = await startSecuredSql('postgres')));
  afterAll(() => secured.server.stop());
  testSilence(async () => secured.url.replace('/billing?', '/postgres?'), true);
});
