// The business code that all benchmarked implementations share, with or without this library.
import { randomUUID } from 'node:crypto';
import { setTimeout as sleep } from 'node:timers/promises';

import { ConflictException } from '@nestjs/common';

/** @typedef {{ card: string, lines: object[] }} Body */
/** @typedef {(id: string, requestId: string, body: Body) => Promise<object>} Handler */
/** @typedef {(database: import('typeorm').DataSource, ...request: Parameters<Handler>) => Promise<object>} DatabaseWork */

const PROVIDER_MS = 50;
const POLL_MS = 5_000;

/** Counts the side effects of the business code, to check that each request causes exactly one and a retry none. */
export const effects = { count: 0 };

/** @param {import('typeorm').DataSource} database @param {string} id @returns {Promise<object>} */
export async function markPaid(database, id) {
  effects.count += 1;
  await database.manager.update('invoice', { id }, { status: 'PAID' });
  return { id };
}

/** @param {import('typeorm').DataSource} database @param {string} id @returns {Promise<object>} */
export async function readAndSave(database, id) {
  effects.count += 1;
  const invoice = await database.manager.findOneByOrFail('invoice', { id });
  invoice.status = 'PAID';
  await database.manager.save('invoice', invoice);
  return { id };
}

/** The row becomes as large as the request. @type {DatabaseWork} */
export async function saveBody(database, id, _requestId, body) {
  effects.count += 1;
  const invoice = await database.manager.findOneByOrFail('invoice', { id });
  await database.manager.save(
    'invoice',
    Object.assign(invoice, { status: 'PAID', chargeId: JSON.stringify(body) }),
  );
  return { id };
}

/** @type {Handler} */
export async function order(item, _requestId, { lines }) {
  effects.count += 1;
  return { id: randomUUID(), item, lines };
}

/**
 * Simulates the call to the payment provider with a timer.
 * @param {object} _input
 * @param {string} key
 * @returns {Promise<{ id: string }>}
 */
export async function chargeCard(_input, key) {
  effects.count += 1;
  await sleep(PROVIDER_MS);
  return { id: `ch_${key.slice(-24)}` };
}

/** @param {import('typeorm').EntityManager} manager @param {string} id @returns {Promise<number>} the amount */
export async function reserve(manager, id) {
  const { amount, status } = await manager.findOneByOrFail('invoice', { id });
  if (status !== 'OPEN') throw new ConflictException();
  await manager.update('invoice', { id }, { status: 'PAYING' });
  return amount;
}

/**
 * Reserves and books like `PaymentFlow.start()` in the demo, for a provider that responds with the result. It omits
 * that module's search for earlier tries and its protection from frozen replicas. The caller holds the invoice's lock.
 *
 * @param {import('typeorm').DataSource} database @param {string} invoiceId @param {string} requestId @param {Body} body
 * @returns {Promise<{ chargeId: string }>}
 */
export async function payWithPendingRow(database, invoiceId, requestId, { card }) {
  const repeated = await database.manager.findOneBy('payment', { invoiceId, requestId });
  if (repeated) return { chargeId: repeated.providerId };
  const id = randomUUID();
  const amount = await database.transaction(async (manager) => {
    const reserved = await reserve(manager, invoiceId);
    await manager.insert('payment', {
      id,
      invoiceId,
      requestId,
      status: 'PENDING',
      checkAtMs: Date.now() + POLL_MS,
    });
    return reserved;
  });
  const charge = await chargeCard({ amount, card }, id);
  await database.transaction(async (manager) => {
    const row = await manager.findOneByOrFail('payment', { id });
    await manager.update('invoice', { id: invoiceId }, { status: 'PAID', chargeId: charge.id });
    await manager.save(
      'payment',
      Object.assign(row, { status: 'SUCCEEDED', providerId: charge.id, checkAtMs: null }),
    );
  });
  return { chargeId: charge.id };
}
