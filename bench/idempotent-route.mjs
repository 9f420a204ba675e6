// Measures only the idempotent route and its replay, as `requests.mjs` does, and compares their CPU time with the baseline's.
import { measureTable } from './requests.mjs';
import { TABLES } from './requests/comparisons.mjs';
import { median, warmUpText } from './setup/rounds.mjs';

/** @param {import('./setup/rounds.mjs').Effort} effort @returns {Promise<import('./setup/results.mjs').Result[]>} */
export async function measure(effort) {
  const table = TABLES.find(({ block }) => block === 'route');
  const comparisons = table.comparisons.filter(({ workload }) => workload.isIdempotent);
  const [route, routeBaseline, replay, replayBaseline] = await measureTable(
    { ...table, comparisons },
    effort,
  );
  const head = ['Node, per request', 'This library, ms', 'Baseline, ms', 'Ratio', 'Warm-up'];
  return [
    {
      title: 'An idempotent route',
      head,
      rows: [rowOf(route, routeBaseline), rowOf(replay, replayBaseline)],
    },
  ];
}

/** @param {import('./requests.mjs').Row} own @param {import('./requests.mjs').Row} baseline @returns {string[]} */
function rowOf(own, baseline) {
  const [ownMs, baselineMs] = [own, baseline].map(({ samples }) =>
    median(samples.map(({ nodeMs }) => nodeMs)),
  );
  return [
    own.label,
    ownMs.toFixed(3),
    baselineMs.toFixed(3),
    (ownMs / baselineMs).toFixed(2),
    warmUpText(own.warmUp),
  ];
}
