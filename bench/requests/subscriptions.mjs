// Entities as applications have them, with UUIDs, dates, an enum, a numeric, a relation and a version, and the work on them.
import { createHash, randomUUID } from 'node:crypto';

import { EntitySchema } from 'typeorm';

import { effects } from './work.mjs';

/** @typedef {import('./application.mjs').Contender} Contender */

const MONTH_MS = 30 * 86_400_000;
const CUSTOMERS = 1_000;

/** Gives a contender these entities, and passes the UUID of a subscription to its handler. @param {Contender} contender @returns {Contender} */
export function withSubscriptions(contender) {
  const handlerOf = async (app) => {
    const handler = await contender.routes.pay.handlerOf(app);
    return (number) => handler(subscriptionIdOf(number));
  };
  return { ...contender, entitiesWith: subscriptionEntities, routes: { pay: { handlerOf } } };
}

/** @param {Contender['tokenColumn']} tokenColumn @returns {EntitySchema[]} */
function subscriptionEntities(tokenColumn) {
  const id = { type: 'uuid', primary: true, generated: 'uuid' };
  const createdAt = { type: 'timestamptz', createDate: true };
  const money = { type: 'numeric', precision: 12, scale: 2 };
  const lockToken = tokenColumn?.('subscription:<id>');
  return [
    new EntitySchema({ name: 'customer', columns: { id, name: { type: 'text' }, createdAt } }),
    new EntitySchema({
      name: 'subscription',
      columns: {
        id,
        status: { type: 'enum', enum: ['OPEN', 'PAID', 'CANCELLED'], default: 'OPEN' },
        price: { ...money, default: 19.99 },
        paidUntil: { type: 'timestamptz', default: () => 'now()' },
        createdAt,
        updatedAt: { type: 'timestamptz', updateDate: true },
        version: { type: 'int', version: true },
        ...(lockToken && { lockToken }),
      },
      relations: { customer: { type: 'many-to-one', target: 'customer', nullable: false } },
    }),
    new EntitySchema({
      name: 'receipt',
      columns: { id, number: { type: 'text' }, amount: money, createdAt },
      relations: { subscription: { type: 'many-to-one', target: 'subscription', nullable: false } },
    }),
  ];
}

/** Creates the subscriptions of these request ids. @param {number} first @param {number} last @returns {string} */
export function insertSubscriptionsSql(first, last) {
  return `
    INSERT INTO customer (id, name) SELECT md5(n::text)::uuid, 'Customer ' || n FROM generate_series(0, ${CUSTOMERS - 1}) AS n
    ON CONFLICT DO NOTHING;
    INSERT INTO subscription (id, version, "customerId")
    SELECT md5(n::text)::uuid, 1, md5((n % ${CUSTOMERS})::text)::uuid FROM generate_series(${first}, ${last}) AS n;
    ANALYZE customer, subscription`;
}

/** The id that {@link insertSubscriptionsSql} gives the subscription of a request. @param {string} number @returns {string} */
function subscriptionIdOf(number) {
  return createHash('md5')
    .update(number)
    .digest('hex')
    .replace(/^(.{8})(.{4})(.{4})(.{4})/, '$1-$2-$3-$4-');
}

/** Reads a subscription with its customer, extends it, and adds a receipt. @type {import('./work.mjs').DatabaseWork} */
export async function renew(database, id) {
  effects.count += 1;
  return database.transaction(async (manager) => {
    const subscription = await manager.findOneOrFail('subscription', {
      where: { id },
      relations: { customer: true },
    });
    subscription.status = 'PAID';
    subscription.paidUntil = new Date(subscription.paidUntil.getTime() + MONTH_MS);
    await manager.save('subscription', subscription);
    await manager.save('receipt', { number: randomUUID(), amount: subscription.price, subscription });
    return { id, customer: subscription.customer.name, paidUntil: subscription.paidUntil };
  });
}
