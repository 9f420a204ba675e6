// Starts the applications of the HTTP measurements, each with its own process and database. Also sends load to them,
// and reads what the load has cost.
import { join } from 'node:path';

import pg from 'pg';

import { startPostgres } from '../setup/postgres-server.mjs';
import { CPUS, setPinned, startProcess, startProcessWith, stop } from '../setup/processes.mjs';
import { startRedis } from '../setup/redis-server.mjs';
import { insertSubscriptionsSql } from './subscriptions.mjs';

/** @typedef {Awaited<ReturnType<typeof deploy>>} Deployment */
/** @typedef {{ postgres?: object, redis: object, clients: object }} Shared */
/**
 * @typedef {object} Workload
 * @property {string} path a route of the application
 * @property {number} lines the order lines in each request. One has about 100 bytes
 * @property {keyof typeof INSERTS} [table] the table in which each request pays a row. Default: `invoice`
 * @property {boolean} [isIdempotent] a retry must get the first response
 * @property {boolean} [isReplay] each request retries one that an earlier workload has sent to this path
 */
/**
 * @typedef {object} Variant How an application differs from the default.
 * @property {string} [contender] default: the application's name
 * @property {string} [library] the folder of a built library. Default: the checkout
 * @property {string[]} [nodeFlags]
 */
/** @typedef {Record<'nodeMs' | 'redisMs' | 'postgresMs' | 'roundTrips' | 'effects', number>} Counters */
/** @typedef {import('./clients.mjs').Responses & Counters} Sample The counters are per request. */

const IN_FLIGHT = 64;
/** The minimum number of unused rows in the table before each benchmark round. It is more than any round pays. */
const SPARE_ROWS = 20_000;
const REPLAYED_IDS = 1_000;
/** Each returns the SQL that creates the rows for a range of request ids. */
const INSERTS = {
  invoice: (first, last) =>
    `INSERT INTO invoice (id) SELECT generate_series(${first}, ${last}); ANALYZE invoice`,
  subscription: insertSubscriptionsSql,
};

/**
 * Starts new servers and the named applications, and stops them after `use`.
 *
 * @template T @param {string[]} names see `application.mjs` @param {{ hasDatabase: boolean, variants?: Record<string, Variant> }} options
 * @param {(deployments: Record<string, Deployment>, shared: Shared) => Promise<T>} use @returns {Promise<T>}
 */
export async function withDeployments(names, { hasDatabase, variants = {} }, use) {
  const [shared, deployments] = [{}, {}];
  try {
    shared.clients = await startProcess(
      CPUS?.server ?? null,
      join(import.meta.dirname, 'clients.mjs'),
      'clients',
    );
    shared.redis = await startRedis();
    if (hasDatabase) shared.postgres = await startPostgres();
    const starts = [...new Set(names)].map((name) => deploy(name, variants[name] ?? {}, shared));
    for (const { value } of await Promise.allSettled(starts)) if (value) deployments[value.name] = value;
    await Promise.all(starts); // throws only now, so that the others are stopped
    return await use(deployments, shared);
  } finally {
    await stop(...Object.values(deployments), ...Object.values(shared));
  }
}

/**
 * Lets the applications use both CPUs during a warm-up, so that it serves more requests in its time. Each first gets
 * a light load, because under the full one, cold code and new connections can exceed a store's timeout.
 * @template T @param {Deployment[]} deployments @param {Workload} workload @param {() => Promise<T>} warmUp @returns {Promise<T>}
 */
export async function warmUpOnBothCpus(deployments, workload, warmUp) {
  for (const { pid } of deployments) setPinned(pid, false);
  await Promise.all(deployments.map(({ send }) => send(workload, IN_FLIGHT / 2, IN_FLIGHT / 8)));
  const result = await warmUp();
  for (const { pid } of deployments) setPinned(pid, true);
  return result;
}

/** @param {string} name @param {Variant} variant @param {Shared} shared */
async function deploy(name, { contender = name, library, nodeFlags }, { postgres, redis, clients }) {
  const urls = { database: await postgres?.createDatabase(name), redis: `redis://127.0.0.1:${redis.port}` };
  const program = join(import.meta.dirname, 'application.mjs');
  const options = { cpu: null, nodeFlags, env: { BENCH_LIBRARY: library } };
  const application = await startProcessWith(options, program, contender, urls);
  setPinned(application.pid, true);
  const port = await application.call('port');
  const database = postgres && new pg.Client(urls.database);
  await database?.connect();
  /** The number of first requests so far, which is also the next id. @type {Record<string, number>} */
  const sentByPath = {};
  const sentInAll = () => Object.values(sentByPath).reduce((sum, sent) => sum + sent, 0);
  let rows = 0;

  const createRows = async ({ table = 'invoice' }) => {
    if (!database || rows >= sentInAll() + SPARE_ROWS) return;
    const first = rows;
    rows = sentInAll() + 2 * SPARE_ROWS;
    await database.query(INSERTS[table](first, rows - 1));
  };
  /** @returns {Promise<Counters>} */
  const counters = async () => ({
    ...(await application.call('counters')),
    redisMs: redis.cpuMs(),
    postgresMs: postgres?.cpuMs() ?? 0,
  });
  /** @param {'run' | 'send'} command of `clients.mjs` @param {Workload} workload @param {object} load */
  const callClients = async (command, { path, lines, isReplay }, load) => {
    const sent = sentByPath[path] ?? 0;
    const ids = isReplay ? { firstId: 0, ids: Math.min(sent, REPLAYED_IDS) } : { firstId: sent };
    const responses = await clients.call(command, { port, path, lines }, { ...ids, ...load });
    if (!isReplay) sentByPath[path] = sent + responses.sent;
    return responses;
  };

  return {
    name,
    pid: application.pid,
    call: application.call,
    counters,
    /** @param {Workload} workload @param {number} count @param {number} [inFlight] @returns {Promise<void>} */
    async send(workload, count, inFlight = IN_FLIGHT) {
      await createRows(workload);
      await callClients('send', workload, { inFlight, count });
    },
    /** @param {Workload} workload @param {number} forMs @returns {Promise<Sample>} */
    async run(workload, forMs) {
      await createRows(workload);
      const before = await counters();
      const responses = await callClients('run', workload, { inFlight: IN_FLIGHT, forMs });
      const perRequest = ([counter, after]) => [counter, (after - before[counter]) / responses.sent];
      return { ...responses, ...Object.fromEntries(Object.entries(await counters()).map(perRequest)) };
    },
    /** Sends one more request, and retries it. Throws unless each request has had its effect once. @param {Workload} workload */
    async verify({ path, lines, isIdempotent, table = 'invoice' }) {
      const id = sentByPath[path]++;
      const post = () => clients.call('post', { port, path, lines }, id);
      const first = await post();
      if (isIdempotent && (await post()) !== first) throw new Error(`${name}: a retry got another response.`);
      const [sent, { effects }] = [sentInAll(), await counters()];
      if (effects !== sent) throw new Error(`${name}: ${sent} requests had ${effects} effects.`);
      const paid = await database?.query(`SELECT count(*)::int FROM ${table} WHERE status = 'PAID'`);
      if (paid && paid.rows[0].count !== sent)
        throw new Error(`${name}: ${sent} requests paid ${paid.rows[0].count} rows.`);
    },
    /**
     * The application's memory usage after a full garbage collection.
     * @returns {Promise<NodeJS.MemoryUsage>}
     */
    memory: () => application.call('memory'),
    async stop() {
      await database?.end();
      application.stop();
    },
  };
}
