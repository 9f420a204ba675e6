// A TCP proxy that delays requests, for `hot-key.mjs`.
import { once } from 'node:events';
import { connect, createServer } from 'node:net';

export function contender() {
  let delayMs = 0;

  /** @param {import('node:net').Socket} client @param {number} port @returns {void} */
  function forward(client, port) {
    const server = connect({ port, host: '127.0.0.1', noDelay: true });
    client.on('data', (bytes) => setTimeout(() => server.write(bytes), delayMs));
    server.pipe(client);
    client.on('error', () => server.destroy()).on('close', () => setTimeout(() => server.end(), delayMs));
    server.on('error', () => client.destroy());
  }

  return {
    /** @param {number} port @returns {Promise<number>} the port of the proxy */
    async proxy(port) {
      const proxy = createServer({ noDelay: true }, (client) => forward(client, port)).listen(0, '127.0.0.1');
      await once(proxy, 'listening');
      return proxy.address().port;
    },
    /** @param {number} ms */
    delay: (ms) => void (delayMs = ms),
  };
}
