import { readdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { connect } from 'amqplib';

import { freePort } from './free-port.js';
import { startServer, type Place, type TestServer } from './private-server.js';

/** A RabbitMQ server of your own; `stop()` it when done. Its user is "guest", as its url says. */
export async function startRabbitMq(): Promise<TestServer> {
  const clusterPort = await freePort();
  return startServer({
    kind: 'rabbitmq',
    url: urlOf,
    command: (place) => ({
      program: 'erlexec',
      args: ['-noinput', '-s', 'rabbit', 'boot', '-boot', 'start_sasl', '+S', '2', '+sbwt', 'none'],
      environment: { ...configure(place), ...runtime(place, clusterPort) },
    }),
    checkReady: async (host, port) => {
      const connection = await connect(urlOf(host, port), { timeout: 1_000 });
      await connection.close();
    },
  });
}

const urlOf = (host: string, port: number): string => `amqp://guest:guest@${host}:${port}`;

function configure({ folder, port }: Place): NodeJS.ProcessEnv {
  const settings = join(folder, 'rabbitmq.conf');
  const plugins = join(folder, 'enabled_plugins');
  writeFileSync(settings, [`listeners.tcp.1 = 127.0.0.1:${port}`, 'log.console = true', ''].join('\n'));
  writeFileSync(plugins, '[].');
  return {
    RABBITMQ_CONFIG_FILE: settings,
    RABBITMQ_ENABLED_PLUGINS_FILE: plugins,
    RABBITMQ_MNESIA_BASE: join(folder, 'data'),
    RABBITMQ_LOG_BASE: folder,
    RABBITMQ_NODENAME: `test-${port}@localhost`, // two servers of one name cannot start together
  };
}

/** Without epmd, the daemon by which nodes find each other: it would outlive the server. */
function runtime({ binaries }: Place, clusterPort: number): NodeJS.ProcessEnv {
  const versions = join(binaries.folder, '../../../rabbitmq/lib');
  const [version = ''] = readdirSync(versions);
  return {
    ERL_LIBS: join(versions, version, 'plugins'),
    ERL_FLAGS: `-start_epmd false -erl_epmd_port ${clusterPort}`,
    RABBITMQ_DIST_PORT: String(clusterPort),
  };
}
