import { readFile } from 'node:fs/promises';
import { join } from 'node:path';

import { startServer, type TestServer } from './private-server.js';

/** Starts librdkafka's mock broker, which speaks the Kafka protocol. Debian has no Kafka. `url` is `host:port`; the broker picks the port. */
export function startKafkaMock(): Promise<Pick<TestServer, 'url' | 'stop'>> {
  let logFile = '';
  let address = '';
  return startServer({
    kind: 'kcat',
    url: () => address,
    command: ({ folder, port }) => {
      logFile = join(folder, 'server.log');
      // The broker lives as long as this consumer. kcat requires -b, and the mock replaces it.
      const args = ['-C', '-t', 'idle', '-b', `127.0.0.1:${port}`, '-X', 'test.mock.num.brokers=1'];
      return { program: 'kcat', args };
    },
    checkReady: async () => {
      address = /replaced with (127\.0\.0\.1:\d+)\n/.exec(await readFile(logFile, 'utf8'))?.[1] ?? '';
      if (!address) throw new Error('The mock broker has not logged its address yet.');
    },
  });
}
