// A TCP proxy that delays the servers' replies, and counts sequential round trips. `book.mjs` runs it in a process of its own.
import { once } from 'node:events';
import { connect, createServer } from 'node:net';
import { setImmediate as nextIteration } from 'node:timers/promises';

/** @typedef {import('node:net').Socket} Socket */

/** The longest time for which one delay blocks the other connections. */
const SLICE_MS = 0.2;
const NEVER_NOTIFIED = new Int32Array(new SharedArrayBuffer(4));

/**
 * A timer has a resolution of 1 ms, and a busy loop would take the servers' CPU.
 *
 * @param {number} ms
 * @returns {Promise<void>}
 */
async function sleepPrecisely(ms) {
  const endMs = performance.now() + ms;
  while (performance.now() < endMs) {
    Atomics.wait(NEVER_NOTIFIED, 0, 0, Math.min(SLICE_MS, endMs - performance.now()));
    await nextIteration();
  }
}

export function contender() {
  /** @type {import('node:net').Server[]} */
  const listeners = [];
  let delayMs = 0;
  /** The longest chain of round trips so far, in which each began after the one before had ended. */
  let longestChain = 0;

  /** @param {Socket} client @param {Socket} server @returns {void} */
  function relay(client, server) {
    let placeInChain = 0;
    let delivered = Promise.resolve();
    client.on('data', (chunk) => {
      placeInChain = longestChain + 1;
      server.write(chunk);
    });
    server.on('data', (chunk) => {
      const place = placeInChain;
      // It also waits for the chunk before, which may have had a longer delay.
      delivered = Promise.all([delivered, sleepPrecisely(delayMs)]).then(() => {
        longestChain = Math.max(longestChain, place);
        client.write(chunk);
      });
    });
    const close = () => void delivered.then(() => [client, server].forEach((socket) => socket.destroy()));
    for (const socket of [client, server]) socket.on('error', close).on('close', close);
  }

  return {
    /** @param {string} url of a server @returns {Promise<string>} its URL through the proxy */
    async forward(url) {
      const proxied = new URL(url);
      const target = { host: proxied.hostname, port: Number(proxied.port), noDelay: true };
      const listener = createServer({ noDelay: true }, (client) => relay(client, connect(target)));
      listeners.push(listener);
      await once(listener.listen(0, '127.0.0.1'), 'listening');
      proxied.port = String(/** @type {import('node:net').AddressInfo} */ (listener.address()).port);
      return proxied.href;
    },
    /** @param {number} ms @returns {void} */
    setDelay(ms) {
      delayMs = ms;
    },
    /** Round trips that overlap count as one. @returns {number} */
    sequentialRoundTrips: () => longestChain,
    /** @returns {void} */
    close: () => listeners.forEach((listener) => listener.close()),
  };
}
