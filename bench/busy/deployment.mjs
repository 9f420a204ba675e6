// Starts the two replicas of one contender on a database of their own, and sends payments to them.
import { once } from 'node:events';
import { Agent, request } from 'node:http';
import { join } from 'node:path';
import { text } from 'node:stream/consumers';
import { setTimeout as sleep } from 'node:timers/promises';

import pg from 'pg';

import { startProcess, stop } from '../setup/processes.mjs';
import { BUSY_LOAN } from './cases.mjs';
import { nowMs, summarizeHolds } from './holds.mjs';
import { checkLedger } from './ledger.mjs';

/** @typedef {Awaited<ReturnType<typeof deploy>>} Deployment */
/** @typedef {{ ms: number, isBooked: boolean }} Response A payment that is not booked has timed out. */
/** @typedef {{ rate: number, gapMs: number, busy: Response[], others: Response[] }} Sample */

const REPLICAS = 2;
const LOANS = 10_000;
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
    startProcess(null, join(import.meta.dirname, 'replica.mjs'), name, urls),
  );
  const ports = [];
  for (const replica of replicas) ports.push(await replica.call('listen', ports.length === 0));
  const database = new pg.Client(urls.database);
  await database.connect();
  await database.query(
    `INSERT INTO loan (id, paid) SELECT generate_series(0, ${LOANS - 1}), 0; ANALYZE loan`,
  );
  const agent = new Agent({ keepAlive: true });
  const confirmed = [];
  let sent = 0;

  /** @param {number} client decides the replica @param {string | number} loanId @returns {Promise<Response>} */
  async function pay(client, loanId) {
    const [paymentId, sentAtMs] = [`payment-${sent++}`, nowMs()];
    const url = `http://127.0.0.1:${ports[client % REPLICAS]}/loans/${loanId}/instalments`;
    const headers = { 'Content-Type': 'application/json', 'Idempotency-Key': paymentId };
    const [response] = await once(
      request(url, { method: 'POST', agent, headers }).end('{"cents":50}'),
      'response',
    );
    const body = await text(response);
    const isBooked = response.statusCode === 201;
    if (isBooked) confirmed.push(paymentId);
    else if (response.statusCode !== 423)
      throw new Error(`${name} responded with ${response.statusCode}: ${body}`);
    return { ms: nowMs() - sentAtMs, isBooked };
  }

  return {
    name,
    /** @param {number} requests @returns {Promise<void>} */
    async warmUp(requests) {
      await inParallel(WARM_UP.clients, async (client) => {
        while (sent < requests) await pay(client, Math.floor(client / WARM_UP.clientsPerLoan));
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
    /** @returns {Promise<void>} */
    async verify() {
      const [loans, instalments] = await database.query('SELECT * FROM loan; SELECT * FROM instalment');
      try {
        checkLedger(loans.rows, instalments.rows, confirmed);
      } catch (cause) {
        throw new Error(`The ledger of ${name} is wrong.`, { cause });
      }
    },
    async stop() {
      agent.destroy();
      await database.end();
      await stop(...replicas);
    },
  };
}
