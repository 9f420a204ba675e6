// Creates the loans of one contender, sends payments for them, and checks its ledger against the responses.
import { once } from 'node:events';
import { Agent, request } from 'node:http';
import { text } from 'node:stream/consumers';

import pg from 'pg';

import { nowMs } from './holds.mjs';
import { checkLedger } from './ledger.mjs';

/** @typedef {{ ms: number, isBooked: boolean }} Response A payment that is not booked has timed out. */

export const LOANS = 10_000;

/** @param {string} name of a contender @param {string} databaseUrl its tables must exist */
export async function openPayments(name, databaseUrl) {
  const database = new pg.Client(databaseUrl);
  await database.connect();
  await database.query(
    `INSERT INTO loan (id, paid) SELECT generate_series(0, ${LOANS - 1}), 0; ANALYZE loan`,
  );
  const agent = new Agent({ keepAlive: true });
  const confirmed = [];
  let sent = 0;

  /** @param {number} port of a replica @param {string | number} loanId @returns {Promise<Response>} */
  async function pay(port, loanId) {
    const [paymentId, sentAtMs] = [`payment-${sent++}`, nowMs()];
    const url = `http://127.0.0.1:${port}/loans/${loanId}/instalments`;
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
    pay,
    sent: () => sent,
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
    },
  };
}
