import { chownSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';

import { until } from '../eventually.js';
import { freePort } from './free-port.js';
import { selectOne } from './postgres-server.js';
import { startServer, type TestServer } from './private-server.js';
import { unprivileged } from './unprivileged.js';

export type PgpoolSettings = Readonly<Record<string, string | number>>;

/** Pgpool-II before a primary and its standbys, with load balancing on, as in the configuration that it ships. */
export async function startPgpool(
  backends: readonly Pick<TestServer, 'host' | 'port'>[],
  more: PgpoolSettings = {},
): Promise<Pick<TestServer, 'url' | 'stop'>> {
  const identity = unprivileged('postgres');
  const adminPort = await freePort();
  const server = await startServer({
    kind: 'pgpool',
    identity,
    url: (host, port) => `postgres://postgres@${host}:${port}/postgres`,
    command: ({ folder, port }) => {
      const settings = {
        backend_clustering_mode: 'streaming_replication',
        load_balance_mode: 'on',
        sr_check_user: 'postgres',
        pool_passwd: '',
        listen_addresses: '127.0.0.1',
        port,
        pcp_listen_addresses: '127.0.0.1',
        pcp_port: adminPort,
        ...filesIn(folder),
        ...Object.fromEntries(backends.flatMap(backendSettings)),
        ...more,
      };
      const [config, admins] = [join(folder, 'pgpool.conf'), join(folder, 'pcp.conf')];
      const lines = Object.entries(settings).map(([name, value]) => `${name} = '${value}'\n`);
      writeFileSync(config, lines.join(''));
      writeFileSync(admins, '');
      if (identity) chownSync(folder, identity.uid, identity.gid);
      return { program: 'pgpool', args: ['-n', '-f', config, '-F', admins] };
    },
    checkReady: selectOne,
  });
  return { url: server.url, stop: () => shutDown(server) };
}

/** A killed Pgpool-II would leave its shared memory and semaphores behind. */
async function shutDown(server: TestServer): Promise<void> {
  if (server.pid !== undefined) process.kill(server.pid, 'SIGINT');
  await until('Pgpool-II has ended', () => server.pid === undefined).finally(() => server.stop());
}

function backendSettings({ host, port }: Pick<TestServer, 'host' | 'port'>, index: number) {
  return Object.entries({
    [`backend_hostname${index}`]: host,
    [`backend_port${index}`]: port,
    [`backend_weight${index}`]: 1,
  });
}

/** Version 4.4 has renamed `socket_dir`. Each version ignores the name that it does not know. */
function filesIn(folder: string): PgpoolSettings {
  const names = ['logdir', 'socket_dir', 'unix_socket_directories', 'pcp_socket_dir', 'wd_ipc_socket_dir'];
  return { pid_file_name: join(folder, 'pid'), ...Object.fromEntries(names.map((name) => [name, folder])) };
}
