// What the payment benchmark varies. `run.mjs` makes each dimension an option that takes a comma-separated list.

/** @typedef {{ latencyMs: number, inFlight: number }} Cell */
/** @typedef {{ databases: string[], cells: Cell[], names: string[] }} Selection */

export const CONTENDERS = {
  unprotected: 'unprotected',
  'hand-made': 'hand-made',
  'hand-made-update': 'hand-made with `update()`',
  redis: '**locks on Redis**',
  sql: '**database alone**',
  'redis-by-hand': 'batched by hand, locks on Redis',
  'sql-by-hand': 'batched by hand, database alone',
};

export const DIMENSIONS = {
  database: ['postgres', 'mariadb'],
  latency: [0, 1],
  'in-flight': [1, 32, 320],
  contender: Object.keys(CONTENDERS),
};

/** Node's CPU time limits the rate. */
export const LOOPBACK = { latencyMs: 0, inFlight: 32 };
/** Round trips limit the rate. */
export const NETWORK = { latencyMs: 1, inFlight: 1 };

/** These run only when named, and only on PostgreSQL. @param {string} name @returns {boolean} */
export const isBatchedByHand = (name) => name.endsWith('by-hand');

/** @param {Record<string, string | undefined>} options @returns {Selection} */
export function selectPayments(options) {
  const [databases, latencies, inFlights, names] = Object.entries(DIMENSIONS).map(([option, all]) => {
    const given = options[option]?.split(',');
    const unknown = given?.find((value) => !all.map(String).includes(value));
    if (unknown !== undefined)
      throw new Error(`--${option} cannot be "${unknown}". Choose from: ${all.join(', ')}.`);
    // Every ratio needs the hand-made payment.
    return given && all.filter((value) => value === 'hand-made' || given.includes(String(value)));
  });
  const combinations = (latencies ?? [LOOPBACK.latencyMs]).flatMap((latencyMs) =>
    (inFlights ?? [LOOPBACK.inFlight]).map((inFlight) => ({ latencyMs, inFlight })),
  );
  return {
    databases: databases ?? ['postgres'],
    cells: latencies || inFlights ? combinations : [LOOPBACK, NETWORK],
    names: names ?? DIMENSIONS.contender.filter((name) => !isBatchedByHand(name)),
  };
}
