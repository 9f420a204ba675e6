// A fence for PostgreSQL that a team could write itself. `plain.mjs` serves it beside this library's fenced update.
// It protects one hand-written statement, and its lock neither waits nor renews.
import { randomUUID } from 'node:crypto';

/** @typedef {import('typeorm').DataSource} DataSource */
/**
 * @typedef {object} Fence Each method rejects if the database knows a newer token for the invoice.
 * @property {(id: string, token: number) => Promise<void>} raise commits the token, before the work starts
 * @property {(id: string, token: number, values: object) => Promise<void>} update
 */
/** @typedef {(key: string, work: (token: number) => Promise<unknown>) => Promise<unknown>} Lock */

const TTL_MS = 10_000;
const ACQUIRE = `return redis.call('SET', KEYS[1], ARGV[1], 'NX', 'PX', ARGV[2]) and redis.call('INCR', KEYS[2])`;
const RELEASE = `return redis.call('GET', KEYS[1]) == ARGV[1] and redis.call('DEL', KEYS[1])`;

/** One statement cannot change a row twice, so it takes the highest token of each invoice. */
const RAISE_ALL = `
  INSERT INTO fence (id, token)
  SELECT id, max(token) FROM unnest($1::text[], $2::bigint[]) AS raise (id, token) GROUP BY id ORDER BY id
  ON CONFLICT (id) DO UPDATE SET token = excluded.token WHERE fence.token < excluded.token
  RETURNING id, token`;
/** `FOR SHARE` makes the next raise wait until this update has committed. */
const HAS_TOKEN = 'EXISTS (SELECT 1 FROM fence WHERE fence.id = :id AND fence.token = :token FOR SHARE)';

/** A Redis lock that gives each owner a higher fencing token. @param {import('ioredis').Redis} redis @returns {Lock} */
export function tokenLock(redis) {
  const [acquire, release] = [ACQUIRE, RELEASE].map((script) => redis.script('LOAD', script));
  return async (key, work) => {
    const owner = randomUUID();
    const token = await redis.evalsha(String(await acquire), 2, key, 'token', owner, TTL_MS);
    if (token === null) throw new Error(`${key} is locked.`);
    try {
      return await work(Number(token));
    } finally {
      await redis.evalsha(String(await release), 1, key, owner);
    }
  };
}

/**
 * Commits the tokens to a table of their own. Those that arrive while a statement runs share the next one.
 * @param {DataSource} database
 * @param {import('pg').Client} connection for the raises, so that they do not wait behind the updates for the pool
 * @returns {Promise<Fence>}
 */
export async function tunedFence(database, connection) {
  await connection.query('CREATE TABLE IF NOT EXISTS fence (id text PRIMARY KEY, token bigint NOT NULL)');
  /** @type {{ ids: string[], tokens: number[], stored: Promise<Map<string, number>> } | undefined} */
  let batch;
  /** @type {Promise<unknown>} */
  let previous = Promise.resolve();

  const nextBatch = () => {
    const [ids, tokens] = /** @type {[string[], number[]]} */ ([[], []]);
    const stored = previous.then(async () => {
      batch = undefined;
      const { rows } = await connection.query({ name: 'raise', text: RAISE_ALL, values: [ids, tokens] });
      return new Map(rows.map(({ id, token }) => [id, Number(token)]));
    });
    previous = stored.catch(() => undefined); // each raise of the batch reports the error
    return { ids, tokens, stored };
  };
  return {
    async raise(id, token) {
      batch ??= nextBatch();
      batch.ids.push(id);
      batch.tokens.push(token);
      if ((await batch.stored).get(id) !== token) throw staleToken(id, token);
    },
    update: (id, token, values) => updateWhere(database, `id = :id AND ${HAS_TOKEN}`, id, token, values),
  };
}

/** @param {DataSource} database @param {string} condition @param {string} id @param {number} token @param {object} values @returns {Promise<void>} */
async function updateWhere(database, condition, id, token, values) {
  const update = database.createQueryBuilder().update('invoice').set(values);
  const { affected } = await update.where(condition, { id, token }).execute();
  if (affected !== 1) throw staleToken(id, token);
}

/** @param {string} id @param {number} token @returns {Error} */
function staleToken(id, token) {
  return new Error(`The token ${token} of invoice ${id} is stale.`);
}
