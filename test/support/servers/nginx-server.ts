import { once } from 'node:events';
import { writeFileSync } from 'node:fs';
import { connect } from 'node:net';
import { join } from 'node:path';

import { startServer, type TestServer } from './private-server.js';

/** nginx creates a folder for each of these, by default where it is installed. */
const BUFFERS = ['client_body', 'proxy', 'fastcgi', 'uwsgi', 'scgi'];

/** @param directives returns those of the `server` block. It is called at each start */
export function startNginx(directives: () => string): Promise<TestServer> {
  return startServer({
    kind: 'nginx',
    url: (host, port) => `http://${host}:${port}`,
    command: ({ folder, port }) => {
      const config = join(folder, 'nginx.conf');
      writeFileSync(
        config,
        `daemon off;
        master_process off;
        pid nginx.pid;
        error_log stderr;
        events {}
        http {
          access_log off;
          ${BUFFERS.map((name) => `${name}_temp_path ${name};`).join(' ')}
          server {
            listen 127.0.0.1:${port};
            ${directives()}
          }
        }`,
      );
      return { program: 'nginx', args: ['-p', folder, '-c', config] };
    },
    checkReady: async (host, port) => {
      const socket = connect(port, host);
      await once(socket, 'connect').finally(() => socket.destroy());
    },
  });
}
