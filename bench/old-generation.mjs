// node bench/old-generation.mjs [FOLDER OF A BUILT LIBRARY]
// Prints the bytes per request that reach V8's old generation on the main paths, as JSON. It measures no time.
// A request that stays reachable after its response is copied twice, and then waits for a full garbage collection.
import { resolve } from 'node:path';

import { WORKLOADS } from './requests/comparisons.mjs';
import { withDeployments } from './requests/deployment.mjs';

/** @typedef {Record<string, [contender: string, workload: import('./requests/deployment.mjs').Workload]>} Paths */

/** @type {Paths} */
const ROUTES = {
  lock: ['routes', WORKLOADS.locked],
  route: ['routes', WORKLOADS.idempotent],
  replay: ['routes', WORKLOADS.replay],
};
/** @type {Paths} */
const WITH_DATABASE = {
  update: ['update', WORKLOADS.update],
  save: ['save', WORKLOADS.update],
};
/** A request with a database allocates more, so fewer of them cause several collections. */
const REQUESTS = { withDatabase: 400, withoutDatabase: 1_000 };
/** So few that a request ends before it has survived two collections of the young generation. */
const IN_FLIGHT = 6;
/** The optimizing compilers are off, because their own data would reach the old generation for thousands of requests. */
const nodeFlags = ['--min-semi-space-size=8', '--max-semi-space-size=8', '--max-opt=1'];

const library = process.argv[2] && resolve(process.argv[2]);
const bytes = {};
await count(ROUTES, false, REQUESTS.withoutDatabase);
await count(WITH_DATABASE, true, REQUESTS.withDatabase);
console.log(JSON.stringify(bytes));

/** @param {Paths} paths @param {boolean} hasDatabase @param {number} requests @returns {Promise<void>} */
function count(paths, hasDatabase, requests) {
  const variants = Object.fromEntries(Object.values(paths).map(([name]) => [name, { library, nodeFlags }]));
  return withDeployments(Object.keys(variants), { hasDatabase, variants }, async (deployments) => {
    for (const [path, [name, workload]] of Object.entries(paths)) {
      const { send, promotedBytesDuring, verify } = deployments[name];
      await send(workload, requests / 2, IN_FLIGHT);
      bytes[path] = Math.round(
        (await promotedBytesDuring(() => send(workload, requests, IN_FLIGHT))) / requests,
      );
      await verify(workload);
    }
  });
}
