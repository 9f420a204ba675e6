// The rows of the table `busy`: each contender under each load.

/** @typedef {{ clients: number, holdMs: number, forMs: number }} Load `holdMs` is a pause inside the lock. */

export const BUSY_LOAN = '0';
/** This library's default, which the baselines copy. */
export const WAIT_MS = 5_000;

/** @type {Record<string, string>} */
export const CONTENDERS = {
  library: '**This library**',
  semaphore: 'redis-semaphore',
  queued_semaphore: 'Queued redis-semaphore',
  row_lock: '`FOR UPDATE`',
};

/** The README shows the first. Those with 100 clients outlast `WAIT_MS`, so that a request can time out. @type {Load[]} */
export const LOADS = [
  { clients: 10, holdMs: 0, forMs: 3_000 },
  { clients: 10, holdMs: 20, forMs: 3_000 },
  { clients: 100, holdMs: 0, forMs: 6_000 },
  { clients: 100, holdMs: 20, forMs: 6_000 },
];

/** @param {string} name of a contender @param {Load} load @returns {string} */
export function labelOf(name, { clients, holdMs }) {
  return `${CONTENDERS[name]}, ${clients} clients${holdMs > 0 ? `, ${holdMs} ms hold` : ''}`;
}
