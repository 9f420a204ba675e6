// How the cost of an idempotent route grows with its payload. Ten times the bytes should cost at most ten times as much.
import { withDeployments } from './requests/deployment.mjs';
import { interleave, median } from './setup/rounds.mjs';

const SIZES = [
  { name: '2 KB', lines: 20 },
  { name: '20 KB', lines: 200 },
];

/** @param {import('./setup/rounds.mjs').Effort} effort @returns {Promise<import('./setup/results.mjs').Result[]>} */
export function measure(effort) {
  return withDeployments(['routes'], { hasDatabase: false }, async ({ routes }) => {
    const workloadOf = ({ lines }) => ({ path: 'idempotent', lines, isIdempotent: true });
    const run = (size, forMs) => routes.run(workloadOf(size), forMs);
    for (const size of SIZES) await routes.send(workloadOf(size), effort.warmUpRequests);
    const samples = await interleave(SIZES, effort, run);
    for (const size of SIZES) await routes.verify(workloadOf(size));
    const rowOf = (label, counter) => {
      const [small, large] = SIZES.map(({ name }) =>
        median(samples[name].map((one) => one[counter])).toFixed(3),
      );
      return [label, small, large, (large / small).toFixed(1)];
    };
    const head = ['CPU per request', ...SIZES.map(({ name }) => `${name}, ms`), 'Factor'];
    return [{ title: 'A tenfold payload', head, rows: [rowOf('Node', 'nodeMs'), rowOf('Redis', 'redisMs')] }];
  });
}
