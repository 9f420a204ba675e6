// Measures what the guard gains by delaying raises while the application's pool is saturated.
import { measureTable, resultOf } from './requests.mjs';

const workload = { path: 'pay', lines: 0 };
/** @type {import('./requests/comparisons.mjs').Table} */
const TABLE = {
  title: 'The gathering of raises',
  hasDatabase: true,
  warmUpFactor: 0.25,
  comparisons: [
    {
      workload,
      baseline: 'ungathered_update',
      labels: { update: 'Update, gathered', ungathered_update: 'Update, not gathered' },
    },
    {
      workload,
      baseline: 'ungathered_pending_row',
      labels: { pending_row: 'Pending row, gathered', ungathered_pending_row: 'Pending row, not gathered' },
    },
  ],
};

/** @param {import('./setup/rounds.mjs').Effort} effort @returns {Promise<import('./setup/results.mjs').Result[]>} */
export async function measure(effort) {
  return [resultOf(TABLE, await measureTable(TABLE, effort), effort)];
}
