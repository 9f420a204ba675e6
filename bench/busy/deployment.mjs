// Starts the two replicas of one contender on a database of their own, and sends payments to them.
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';

import { startProcess, stop } from '../setup/processes.mjs';
import { BUSY_LOAN } from './cases.mjs';
import { nowMs, summarizeHolds } from './holds.mjs';
import { LOANS, openPayments } from './payments.mjs';

/** @typedef {Awaited<ReturnType<typeof deploy>>} Deployment */
/** @typedef {import('./payments.mjs').Response} Response */
/** @typedef {{ rate: number, gapMs: number, busy: Response[], others: Response[] }} Sample */

const REPLICAS = 2;
/** Two clients per replica share a loan, so the code that waits gets warm too. */
const WARM_UP = { clients: 8, clientsPerLoan: 4 };
const OTHER_KEY_EVERY_MS = 250;

/** @template T @param {number} length @param {(index: number) => Promise<T>} start @returns {Promise<T[]>} */
const inParallel = (length, start) => Promise.all(Array.from({ length }, (_, index) => start(index)));

/** @param {string} name of a contender @param {{ postgres: object, redis: object }} servers */
export async function deploy(name, { postgres, redis }) {
  const urls = { database: await postgres.createDatabase(name), redis: `redis://127.0.0.1:${redis.port}` };
  // Not pinned: on one CPU, the waiters of one replica would always interrupt the holder in the other.
  const replicas = await inParallel(REPLICAS, () =>
    startProcess(null, join(import.meta.dirname, 'replica.mjs'), name),
  );
  const ports = [];
  for (const replica of replicas) ports.push(await replica.call('listen', urls, ports.length === 0));
  const payments = await openPayments(name, urls.database);
  /** @param {number} client decides the replica @param {string | number} loanId @returns {Promise<Response>} */
  const pay = (client, loanId) => payments.pay(ports[client % REPLICAS], loanId);

  return {
    name,
    /** @param {number} requests @returns {Promise<void>} */
    async warmUp(requests) {
      await inParallel(WARM_UP.clients, async (client) => {
        while (payments.sent() < requests) await pay(client, Math.floor(client / WARM_UP.clientsPerLoan));
      });
    },
    /** Waits for every response, so that the slowest requests count. @param {import('./cases.mjs').Load} load @returns {Promise<Sample>} */
    async run(load) {
      await Promise.all(replicas.map(({ call }) => call('prepare', load)));
      const endMs = nowMs() + load.forMs;
      const busy = [];
      const [others] = await Promise.all([
        inParallel(Math.ceil(load.forMs / OTHER_KEY_EVERY_MS), async (index) => {
          await sleep(index * OTHER_KEY_EVERY_MS);
          return pay(index, LOANS - 1 - index);
        }),
        inParallel(load.clients, async (client) => {
          do busy.push(await pay(client, BUSY_LOAN));
          while (nowMs() < endMs);
        }),
      ]);
      const holds = await Promise.all(replicas.map(({ call }) => call('holds')));
      return { ...summarizeHolds(holds.flat(), endMs), busy, others };
    },
    verify: payments.verify,
    stop: () => stop(payments, ...replicas),
  };
}
