// The rows of the table `book`. The README's table copies some of them.

/** What the proxy adds to each round trip. */
export const DELAYS_MS = [1, 5];
export const CLIENTS = 64;

export const ROWS = {
  roundTrips: 'Sequential round trips',
  /** @param {number} delayMs @returns {string} */
  latency: (delayMs) => (delayMs > 0 ? `Latency with a delay of ${delayMs} ms` : 'Latency on loopback'),
  cpu: `All CPU, ${CLIENTS} clients`,
  rate: `Requests/s, ${CLIENTS} clients`,
};
