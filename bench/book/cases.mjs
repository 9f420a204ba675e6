// The rows of the table `book`. The README's table copies some of them.

/** The round-trip times to the servers, through the proxy. */
export const PINGS_MS = [1, 5];
export const CLIENTS = 64;

export const ROWS = {
  roundTrips: 'Sequential round trips',
  /** @param {number} pingMs @returns {string} */
  latency: (pingMs) => (pingMs > 0 ? `Latency at a ping of ${pingMs} ms` : 'Latency on loopback'),
  cpu: `All CPU, ${CLIENTS} clients`,
  rate: `Requests/s, ${CLIENTS} clients`,
};
