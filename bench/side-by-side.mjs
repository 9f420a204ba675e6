// Compares Node's CPU time per request of the checkout with that of an earlier release, as in `route@1.0`.
// All processes get the same number of requests, so they are equally warm. They take turns in slices of a few hundred
// requests, so a slow phase of the machine affects all of them.
import { withBookDeployments } from './book/side-by-side.mjs';
import { WORKLOADS } from './requests/comparisons.mjs';
import { warmUpOnBothCpus, withDeployments } from './requests/deployment.mjs';
import { generatePrismaClient } from './setup/prisma.mjs';
import { buildRelease } from './setup/releases.mjs';
import { figureOf, mean } from './setup/rounds.mjs';

/** @typedef {Pick<import('./requests/deployment.mjs').Deployment, 'name' | 'pid' | 'send' | 'counters' | 'verify'>} Deployment */
/** @typedef {{ label: string, workload: import('./requests/deployment.mjs').Workload, warmUpMs: number, measureMs: number }} Path The times are for all processes together. */

/**
 * @typedef {object} Suite
 * @property {string} contender
 * @property {typeof withDeployments} [deploy] starts the applications. Default: those of `requests.mjs`
 * @property {() => void} [prepare]
 * @property {boolean} hasDatabase
 * @property {number} copies processes of each version
 * @property {number} sliceRequests
 * @property {Path[]} paths
 */

/** The order lines of bodies that no published table uses. */
const BODIES = { '100 B': 1, '60 KB': 600 };

/**
 * V8 optimizes equal code differently in each process. So the routes, which warm up quickly, have two processes for each version.
 * @type {Record<string, Suite>}
 */
export const SUITES = {
  route: {
    contender: 'routes',
    hasDatabase: false,
    copies: 2,
    sliceRequests: 320,
    paths: [
      { label: 'Lock', workload: WORKLOADS.locked, warmUpMs: 16_000, measureMs: 7_000 },
      { label: 'Idempotent route', workload: WORKLOADS.idempotent, warmUpMs: 16_000, measureMs: 8_000 },
      { label: 'Its replay', workload: WORKLOADS.replay, warmUpMs: 5_000, measureMs: 7_000 },
    ],
  },
  update: {
    contender: 'update',
    hasDatabase: true,
    copies: 1,
    sliceRequests: 256,
    paths: [{ label: 'Fenced update', workload: WORKLOADS.update, warmUpMs: 14_000, measureMs: 10_000 }],
  },
  entities: {
    contender: 'subscription',
    hasDatabase: true,
    copies: 1,
    sliceRequests: 128,
    paths: [shortPath('Entities with a relation', WORKLOADS.renewal)],
  },
  'no-locks': {
    contender: 'no_locks',
    hasDatabase: true,
    copies: 1,
    sliceRequests: 128,
    paths: [{ label: 'Code without locks', workload: WORKLOADS.update, warmUpMs: 14_000, measureMs: 10_000 }],
  },
  payments: {
    contender: 'steps',
    hasDatabase: true,
    copies: 1,
    sliceRequests: 128,
    paths: [
      { label: 'Payment with steps', workload: WORKLOADS.payment, warmUpMs: 20_000, measureMs: 16_000 },
    ],
  },
  book: {
    contender: 'library',
    deploy: withBookDeployments,
    hasDatabase: true,
    copies: 1,
    sliceRequests: 128,
    paths: [{ label: '`book()`', workload: WORKLOADS.payment, warmUpMs: 16_000, measureMs: 12_000 }],
  },
  'small-body': bodySuite('100 B'),
  'large-body': bodySuite('60 KB'),
  rows: {
    contender: 'save_body',
    hasDatabase: true,
    copies: 1,
    sliceRequests: 128,
    paths: Object.entries(BODIES).map(([size, lines]) =>
      shortPath(`Read and fenced \`save()\`, ${size}`, { ...WORKLOADS.update, lines }),
    ),
  },
  pg: transactionSuite('fenced_pg', 'Fenced transaction, `pg`'),
  prisma: {
    ...transactionSuite('fenced_prisma', 'Fenced transaction, Prisma'),
    prepare: generatePrismaClient,
  },
};

/** @param {string} label @param {Path['workload']} workload @returns {Path} */
function shortPath(label, workload) {
  return { label, workload, warmUpMs: 10_000, measureMs: 6_000 };
}

/** Each size has its own processes, because a replay must repeat the body of the first request. @param {keyof BODIES} size @returns {Suite} */
function bodySuite(size) {
  const lines = BODIES[size];
  const paths = [
    shortPath(`Idempotent route, ${size}`, { ...WORKLOADS.idempotent, lines }),
    shortPath(`Its replay, ${size}`, { ...WORKLOADS.replay, lines }),
  ];
  return { contender: 'routes', hasDatabase: false, copies: 1, sliceRequests: 128, paths };
}

/** @param {string} contender @param {string} label @returns {Suite} */
function transactionSuite(contender, label) {
  const paths = [shortPath(label, WORKLOADS.update)];
  return { contender, hasDatabase: true, copies: 1, sliceRequests: 128, paths };
}

/** @param {import('./setup/rounds.mjs').Effort} effort @param {string} name such as `route@1.0` @returns {Promise<import('./setup/results.mjs').Result[]>} */
export function measure({ sideBySideShare }, name) {
  const [suite, release] = name.split('@');
  const {
    contender,
    deploy = withDeployments,
    prepare,
    hasDatabase,
    copies,
    sliceRequests,
    paths,
  } = SUITES[suite];
  prepare?.();
  const variants = {};
  for (let copy = 0; copy < copies; copy += 1) {
    variants[`checkout_${copy}`] = { contender };
    variants[`release_${copy}`] = { contender, library: buildRelease(release) };
  }
  return deploy(Object.keys(variants), { hasDatabase, variants }, async (deployments) => {
    const all = Object.values(deployments);
    const rows = [];
    for (const { label, workload, warmUpMs, measureMs } of paths) {
      const warmUp = await warmUpOnBothCpus(all, workload, () =>
        warmUpEqually(all, workload, sliceRequests, warmUpMs * sideBySideShare),
      );
      const { sent, costs } = await takeTurns(all, workload, sliceRequests, measureMs * sideBySideShare);
      for (const { verify } of all) await verify(workload);
      const [own, earlier] = ['checkout', 'release'].map((version) =>
        costs.filter((_, index) => all[index].name.startsWith(version)),
      );
      rows.push([
        label,
        figureOf([mean(own) / mean(earlier)]),
        own.map(Math.round),
        earlier.map(Math.round),
        warmUp,
        sent,
      ]);
    }
    const head = ['Path', 'Ratio', 'Checkout, µs', `${release}, µs`, 'Warm-up', 'Requests'];
    return [{ title: `Node's CPU time per request, against ${release}`, head, rows }];
  });
}

/**
 * @param {Deployment[]} deployments @param {Path['workload']} workload @param {number} sliceRequests @param {number} forMs
 * @returns {Promise<number>} the requests that each has served
 */
async function warmUpEqually(deployments, workload, sliceRequests, forMs) {
  const untilMs = performance.now() + forMs;
  let sent = 0;
  do {
    await Promise.all(deployments.map(({ send }) => send(workload, sliceRequests)));
    sent += sliceRequests;
  } while (performance.now() < untilMs);
  return sent;
}

/**
 * The CPU time between a process's slices counts too, because garbage collection and late work go on there.
 * @param {Deployment[]} deployments @param {Path['workload']} workload @param {number} sliceRequests @param {number} forMs
 * @returns {Promise<{ sent: number, costs: number[] }>} the requests that each has served, and its microseconds per request
 */
async function takeTurns(deployments, workload, sliceRequests, forMs) {
  const readAll = () => Promise.all(deployments.map(({ counters }) => counters()));
  const [before, untilMs] = [await readAll(), performance.now() + forMs];
  let sent = 0;
  do {
    for (const { send } of deployments) await send(workload, sliceRequests);
    sent += sliceRequests;
  } while (performance.now() < untilMs);
  const costs = (await readAll()).map(
    ({ nodeMs }, index) => ((nodeMs - before[index].nodeMs) * 1_000) / sent,
  );
  return { sent, costs };
}
