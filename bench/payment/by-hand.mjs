// A reference on PostgreSQL: the writes of a fenced payment, batched and sent without the library. It handles no contention or failure.
import { randomUUID } from 'node:crypto';

import { Redis } from 'ioredis';
import pg from 'pg';

/** @typedef {{ key: string, owner: string, token: number }} Call */

const CALLS = 'json_to_recordset($1) AS call (key text, owner text, token bigint)';
const RAISE = `INSERT INTO lock_fence AS fence (key, store_id, token, owner_id) SELECT key, 'by-hand', token, owner FROM ${CALLS}
  ON CONFLICT (key) DO UPDATE SET token = excluded.token, owner_id = excluded.owner_id WHERE fence.token < excluded.token`;
const BEGIN_SQL = `WITH record AS (
    INSERT INTO idempotency_record (id, state, owner_id, fence, attempt, taken_over, fingerprint, leased_until, expires_at, label)
    SELECT key, 'running', owner, token, 1, 0, '', now() + '30 s', now() + '30 days', 'payment' FROM ${CALLS} ON CONFLICT DO NOTHING
  ), lease AS (
    INSERT INTO lock_lease (key, owner_id, token, expires_at) SELECT key, owner, token, now() + '15 s' FROM ${CALLS} ON CONFLICT DO NOTHING
  ) ${RAISE}`;
const END_SQL = `WITH lease AS (UPDATE lock_lease SET owner_id = NULL, expires_at = '-infinity' WHERE key = ANY($1) AND owner_id = ANY($2))
  UPDATE idempotency_record SET state = 'done', leased_until = NULL, expires_at = now() + '1 day', outcome = 'value', codec = 'json', body = '1'
  WHERE id = ANY($1) AND owner_id = ANY($2)`;
const BEGIN_LUA = `for i, key in ipairs(KEYS) do
  if redis.call('SET', key .. ':record', ARGV[i], 'PX', 30000, 'NX') then redis.call('SET', key, ARGV[i], 'PX', 15000, 'NX') end
end`;
const END_LUA = `for i, key in ipairs(KEYS) do
  if redis.call('GET', key) == ARGV[i] then redis.call('DEL', key) redis.call('SET', key .. ':record', '1', 'PX', 86400000) end
end`;

/**
 * @param {string} kind
 * @param {import('typeorm').Repository<object>} invoices
 * @param {import('./application.mjs').Urls} urls
 * @returns {import('./application.mjs').Payments}
 */
export function paymentByHand(kind, invoices, urls) {
  const pool = new pg.Pool({ connectionString: urls.database, max: 2 });
  const redis = kind === 'redis-by-hand' ? new Redis(urls.redis) : undefined;
  const columnsOf = (calls) => [calls.map(({ key }) => key), calls.map(({ owner }) => owner)];
  const script = (lua) => batched((calls) => redis.eval(lua, calls.length, ...columnsOf(calls).flat()));
  const insert = (sql) => batched((calls) => pool.query(sql, [JSON.stringify(calls)]));
  const before = redis ? [script(BEGIN_LUA), insert(RAISE)] : [insert(BEGIN_SQL)];
  const after = redis ? script(END_LUA) : batched((calls) => pool.query(END_SQL, columnsOf(calls)));
  return {
    async pay(id) {
      const call = {
        key: `by-hand:${id}`,
        owner: randomUUID().replaceAll('-', ''),
        token: Date.now() * 1_000,
      };
      for (const step of before) await step(call);
      const invoice = await invoices.findOneByOrFail({ id });
      invoice.paid += 1;
      invoice.lockToken = () => guard(id, call);
      await invoices.save(invoice);
      await after(call);
      return invoice.paid;
    },
    close: () => Promise.all([pool.end(), redis?.quit()]),
  };
}

/** @param {string} id @param {Call} call @returns {string} */
function guard(id, { key, owner, token }) {
  const isNewest = `SELECT token = ${token} AND owner_id = '${owner}' FROM lock_fence WHERE key = '${key}' FOR SHARE`;
  return `CASE WHEN "id" = '${id}' AND "lockToken" <= ${token} AND (${isNewest}) THEN ${token} END`;
}

/** Calls that arrive while a batch is in flight form the next one. @param {(calls: Call[]) => Promise<unknown>} send @returns {(call: Call) => Promise<unknown>} */
function batched(send) {
  const calls = [];
  let last = Promise.resolve();
  return (call) => {
    if (calls.push(call) === 1)
      last = last.then(() => new Promise(setImmediate)).then(() => send(calls.splice(0)));
    return last;
  };
}
