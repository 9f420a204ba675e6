import { chownSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';

import { selectOne } from './postgres-server.js';
import { startServer, type TestServer } from './private-server.js';
import { unprivileged } from './unprivileged.js';

/** A pooler before a PostgreSQL server of the test. Each transaction may get another connection to it. */
export function startPgBouncer(
  behind: Pick<TestServer, 'port'>,
  poolSize = 20,
  mode: 'transaction' | 'statement' = 'transaction',
  more: Record<string, string | number> = {},
): Promise<TestServer> {
  const identity = unprivileged('postgres');
  return startServer({
    kind: 'pgbouncer',
    identity,
    url: (host, port) => `postgres://postgres@${host}:${port}/postgres`,
    command: ({ folder, port }) => {
      const config = join(folder, 'pgbouncer.ini');
      const settings = { listen_addr: '127.0.0.1', listen_port: port, unix_socket_dir: '', auth_type: 'any' };
      const lines = Object.entries({
        ...settings,
        pool_mode: mode,
        default_pool_size: poolSize,
        ...more,
      }).map((each) => each.join(' = '));
      const database = `* = host=127.0.0.1 port=${behind.port} user=postgres`;
      writeFileSync(config, ['[databases]', database, '[pgbouncer]', ...lines, ''].join('\n'));
      if (identity) chownSync(folder, identity.uid, identity.gid);
      return { program: 'pgbouncer', args: [config] };
    },
    checkReady: selectOne,
  });
}
