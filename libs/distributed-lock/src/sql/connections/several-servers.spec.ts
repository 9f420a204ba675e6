import type { OwnSession, SqlDatabase } from './connection.js';
import { searchServers } from './several-servers.js';

/** The servers that answer the plain reads and the locking reads of one connection. */
type Route = readonly [plain: string, locking: string];

const PRIMARY: Route = ['primary', 'primary'];

/** A session behind Pgpool-II, whose primary has a standby. */
function sessionOn([plain, locking]: Route): OwnSession {
  const query = async (sql: string) => [
    { port: 1, sees_name: 1, sees_standbys: 1, name: sql.endsWith('FOR UPDATE') ? locking : plain },
  ];
  return { query, release: () => undefined, connection: { processID: 100 } } as unknown as OwnSession;
}

/** The new connections take `routes` in turn, and then reach only the primary. */
async function search(...routes: Route[]) {
  const counts = { opened: 0, closed: 0 };
  const openPool = async () => {
    const session = sessionOn(routes[counts.opened++] ?? PRIMARY);
    return { acquire: async () => session, close: async () => void counts.closed++ };
  };
  const database = { dialect: 'postgres', openPool } as unknown as SqlDatabase;
  return { servers: await searchServers(database, sessionOn(PRIMARY), 'if-likely'), ...counts };
}

describe('The search for a second server on new connections', () => {
  it('gives up after ten that reach the same server', async () => {
    expect(await search()).toEqual({ servers: 'one', opened: 10, closed: 10 });
  });

  it('has its proof once one of them reads from a standby', async () => {
    expect(await search(PRIMARY, ['standby', 'primary'])).toEqual({
      servers: 'several-in-one-connection',
      opened: 2,
      closed: 2,
    });
  });

  it('has only a sign if one of them reaches another server with all statements, as after a failover', async () => {
    expect(await search(PRIMARY, ['promoted', 'promoted'])).toEqual({
      servers: 'several',
      opened: 2,
      closed: 2,
    });
  });
});
