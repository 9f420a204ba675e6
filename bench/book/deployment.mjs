// Starts one replica of a contender on a database of its own, and sends it payments for different loans.
import { join } from 'node:path';

import { LOANS, openPayments } from '../busy/payments.mjs';
import { startProcessWith, stop } from '../setup/processes.mjs';
import { median } from '../setup/rounds.mjs';

/** @typedef {Awaited<ReturnType<typeof deploy>>} Deployment */
/** @typedef {{ rate: number, latencyMs: number, cpuMs: number }} Sample `cpuMs` is per request, of Node and both servers. */

/**
 * @param {string} name @param {{ postgres: object, redis: object, network?: object }} servers
 * @param {import('../requests/deployment.mjs').Variant} [variant] its contender is a lock in busy/locks.mjs
 */
export async function deploy(
  name,
  { postgres, redis, network },
  { contender = name, library, nodeFlags } = {},
) {
  const urls = { database: await postgres.createDatabase(name), redis: `redis://127.0.0.1:${redis.port}` };
  const program = join(import.meta.dirname, '../busy/replica.mjs');
  const replica = await startProcessWith(
    { cpu: null, nodeFlags, env: { BENCH_LIBRARY: library } },
    program,
    contender,
  );
  let port = await replica.call('listen', urls, true);
  const payments = await openPayments(name, urls.database);

  /** @param {number} clients @param {() => boolean} continues @returns {Promise<number[]>} the latencies in ms */
  async function payWhile(clients, continues) {
    const latenciesMs = [];
    const keepPaying = async () => {
      do {
        const { ms, isBooked } = await payments.pay(port, payments.sent() % LOANS);
        if (!isBooked) throw new Error(`${name} has timed out on a loan that nobody else pays.`);
        latenciesMs.push(ms);
      } while (continues());
    };
    await Promise.all(Array.from({ length: clients }, keepPaying));
    return latenciesMs;
  }
  const cpuMs = async () => (await replica.call('cpuMs')) + redis.cpuMs() + postgres.cpuMs();

  return {
    name,
    pid: replica.pid,
    call: replica.call,
    /** @returns {Promise<number>} the CPU time of the application alone */
    nodeMs: () => replica.call('cpuMs'),
    /** @param {number} clients @param {number} count @returns {Promise<void>} */
    async send(clients, count) {
      const total = payments.sent() + count;
      await payWhile(Math.min(clients, count), () => payments.sent() < total);
    },
    /** @param {number} clients @param {number} forMs @returns {Promise<Sample>} */
    async run(clients, forMs) {
      const cpuMsBefore = await cpuMs();
      const startMs = performance.now();
      const latenciesMs = await payWhile(clients, () => performance.now() < startMs + forMs);
      return {
        rate: (latenciesMs.length * 1_000) / (performance.now() - startMs),
        latencyMs: median(latenciesMs),
        cpuMs: ((await cpuMs()) - cpuMsBefore) / latenciesMs.length,
      };
    },
    /** Restarts the application in the same process, whose code is warm. @returns {Promise<void>} */
    async moveBehindProxy() {
      const proxied = {
        database: await network.call('forward', urls.database),
        redis: await network.call('forward', urls.redis),
      };
      port = await replica.call('listen', proxied, false);
    },
    verify: payments.verify,
    stop: () => stop(payments, replica),
  };
}
