import { once } from 'node:events';
import { connect } from 'node:net';

import { startServer, type TestServer } from './private-server.js';

/** Starts a private NATS server. Call `stop()` when done. */
export function startNats(): Promise<TestServer> {
  return startServer({
    kind: 'nats',
    url: (host, port) => `nats://${host}:${port}`,
    command: ({ port }) => ({ program: 'nats-server', args: ['-a', '127.0.0.1', '-p', String(port)] }),
    checkReady: async (host, port) => {
      const socket = connect(port, host);
      await once(socket, 'data', { signal: AbortSignal.timeout(1_000) }).finally(() => socket.destroy());
    },
  });
}
