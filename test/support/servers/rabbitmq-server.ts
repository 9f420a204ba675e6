import { readdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { connect } from 'amqplib';

import { freePort } from './free-port.js';
import { startServer, type Place, type TestServer } from './private-server.js';

/**
 * A RabbitMQ server of your own; `stop()` it when done. Its user is "guest", as its url says. With `managementPort`, it
 * also serves its HTTP API.
 */
export async function startRabbitMq({
  managementPort,
}: { managementPort?: number } = {}): Promise<TestServer> {
  const clusterPort = await freePort();
  return startServer({
    kind: 'rabbitmq',
    url: urlOf,
    command: (place) => ({
      program: 'erlexec',
      args: ['-noinput', '-s', 'rabbit', 'boot', '-boot', 'start_sasl', '+S', '2', '+sbwt', 'none'],
      environment: { ...configure(place, managementPort), ...runtime(place, clusterPort) },
    }),
    checkReady: async (host, port) => {
      const connection = await connect(urlOf(host, port), { timeout: 1_000 });
      await connection.close();
    },
  });
}

const urlOf = (host: string, port: number): string => `amqp://guest:guest@${host}:${port}`;

function configure({ folder, port }: Place, managementPort: number | undefined): NodeJS.ProcessEnv {
  const settings = join(folder, 'rabbitmq.conf');
  const plugins = join(folder, 'enabled_plugins');
  const lines = [`listeners.tcp.1 = 127.0.0.1:${port}`, 'log.console = true'];
  if (managementPort) lines.push('management.tcp.ip = 127.0.0.1', `management.tcp.port = ${managementPort}`);
  writeFileSync(settings, [...lines, ''].join('\n'));
  writeFileSync(plugins, managementPort ? '[rabbitmq_management].' : '[].');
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
