// node bench/allocations.mjs [PATH …] [--library FOLDER] [--functions]
// Prints the bytes that a request allocates on the main paths, and how many of them reach V8's old generation, as JSON. It
// measures no time, so a busy machine gives the same figures. --functions prints who allocates them instead.
import { resolve } from 'node:path';
import { parseArgs } from 'node:util';

import { withBookDeployments } from './book/side-by-side.mjs';
import { WORKLOADS } from './requests/comparisons.mjs';
import { withDeployments } from './requests/deployment.mjs';

/** @typedef {Record<string, [contender: string, workload: import('./requests/deployment.mjs').Workload]>} Paths */
/** @typedef {{ paths: Paths, hasDatabase: boolean, deploy?: typeof withDeployments }} Group Its paths share their servers. */

/** @type {Group[]} */
const GROUPS = [
  {
    hasDatabase: false,
    paths: {
      lock: ['routes', WORKLOADS.locked],
      route: ['routes', WORKLOADS.idempotent],
      replay: ['routes', WORKLOADS.replay],
    },
  },
  {
    hasDatabase: true,
    paths: {
      update: ['update', WORKLOADS.update],
      save: ['save', WORKLOADS.update],
      entities: ['subscription', WORKLOADS.renewal],
      'no-locks': ['no_locks', WORKLOADS.update],
      transaction: ['fenced_pg', WORKLOADS.update],
    },
  },
  { hasDatabase: true, deploy: withBookDeployments, paths: { book: ['library', WORKLOADS.payment] } },
];
/** A request with a database allocates more, so fewer of them cause several collections. */
const REQUESTS = { withDatabase: 400, withoutDatabase: 1_000 };
/** So few that a request ends before it has survived two collections of the young generation. */
const IN_FLIGHT = 6;
/** The optimizing compilers are off, because their own data would reach the old generation for thousands of requests. */
const nodeFlags = ['--min-semi-space-size=8', '--max-semi-space-size=8', '--max-opt=1'];
const SHOWN_FUNCTIONS = 150;

const { values: options, positionals: named } = parseArgs({
  allowPositionals: true,
  options: { library: { type: 'string' }, functions: { type: 'boolean' } },
});
const known = GROUPS.flatMap(({ paths }) => Object.keys(paths));
const unknown = named.find((path) => !known.includes(path));
if (unknown) {
  console.error(`There is no path "${unknown}"; there are: ${known.join(', ')}.`);
  process.exit(2);
}

const library = options.library && resolve(options.library);
const results = {};
for (const group of GROUPS) await count(group);
console.log(JSON.stringify(results, null, 2));

/** @param {Group} group @returns {Promise<void>} */
async function count({ paths, hasDatabase, deploy = withDeployments }) {
  // A replay repeats the requests of the route.
  const isWanted = (path) => named.includes(path) || (path === 'route' && named.includes('replay'));
  const wanted = Object.entries(paths).filter(([path]) => named.length === 0 || isWanted(path));
  if (wanted.length === 0) return;
  const requests = hasDatabase ? REQUESTS.withDatabase : REQUESTS.withoutDatabase;
  const variants = Object.fromEntries(wanted.map(([, [name]]) => [name, { library, nodeFlags }]));
  await deploy(Object.keys(variants), { hasDatabase, variants }, async (deployments) => {
    for (const [path, [name, workload]] of wanted) {
      const { send, call, verify } = deployments[name];
      await send(workload, requests / 2, IN_FLIGHT);
      await call(options.functions ? 'sampleHeap' : 'watchHeap');
      await send(workload, requests, IN_FLIGHT);
      const bytes = Object.entries(await call(options.functions ? 'sampledBytes' : 'heapBytes'));
      const largest = bytes.sort(([, one], [, next]) => next - one).slice(0, SHOWN_FUNCTIONS);
      results[path] = Object.fromEntries(largest.map(([what, sum]) => [what, Math.round(sum / requests)]));
      await verify(workload);
    }
  });
}
