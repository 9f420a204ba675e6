// Warns of stores in memory where other processes probably run the same application. open-stores.ts calls it at boot.

import cluster from 'node:cluster';

import { warn } from '../../core/index.js';

/**
 * It never rejects: nothing proves that there is a second process.
 *
 * @param kinds the kind of each store, by the option that sets it
 */
export function warnOfMemoryStores(kinds: Readonly<Record<string, string | undefined>>): void {
  const options = Object.keys(kinds).filter((option) => kinds[option] === 'memory');
  if (options.length === 0 || !(cluster.isWorker || process.env['NODE_ENV'] === 'production')) return;
  const evidence = cluster.isWorker ? 'This process is a cluster worker' : 'NODE_ENV is "production"';
  warn('STORE_IN_MEMORY', { options: options.join(', '), evidence });
}
