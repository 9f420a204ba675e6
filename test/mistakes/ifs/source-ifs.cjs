// The folders and files whose `if`s are disabled, and the `if`s of one file.
const ts = require('typescript');

const FOLDERS = [
  'checks/overwritten-rows.ts',
  'checks/seen-rows.ts',
  'checks/stale-updates.ts',
  'core/acquisition/long-waits.ts',
  'core/leases/guarded-writes.ts',
  'locks/in-transactions.ts',
  'locks/second-keys.ts',
  'core/store/passed-once.ts',
  'idempotency/attempts/',
  'idempotency/claims/',
  'idempotency/operator/call-selection.ts',
  'idempotency/operator/open-record-search.ts',
  'idempotency/operator/resolved-origin.ts',
  'idempotency/outcomes/foreign-results.ts',
  'idempotency/records/call-origin.ts',
  'idempotency/recovery/',
  'idempotency/steps/',
  'module/boot/automatic-guard.ts',
  'module/boot/persistence.ts',
  'nest/framework/golevelup-rabbitmq.ts',
  'nest/idempotent/call-origin.ts',
  'nest/idempotent/implied-key.ts',
  'nest/locked/locked-body.ts',
  'nest/requests/logins.ts',
  'nest/requests/named-values.ts',
  'jobs/nest/fixed-keys.ts',
  'jobs/nest/missed-ticks.ts',
  'module/shutdown/hook-barrier.ts',
  'module/shutdown/known-loggers.ts',
  'module/shutdown/only-callees.ts',
  'module/shutdown/queue-workers.ts',
  'module/shutdown/rejected-jobs.ts',
  'module/shutdown/shutdown-hooks.ts',
  'orm/mongodb/required-plugins.ts',
  'orm/required-triggers.ts',
  'sql/connections/server-settings.ts',
  'sql/connections/several-servers.ts',
  'sql/fence/',
  'sql/tables/open-tables.ts',
  'stores/redis/server/confirmed-scripts.ts',
  'stores/redis/server/one-primary.ts',
  'stores/redis/server/persistence.ts',
  'stores/redis/server/sentinel-connection.ts',
  'fences/claim-subjects.ts',
  'fences/rival-claims.ts',
  'fences/table-claims.ts',
  'transaction/model/',
  'typeorm/fence/collations.ts',
  'typeorm/guard/expression/',
  'typeorm/guard/fence/',
  'typeorm/guard/old-reads/',
  'typeorm/guard/reads/',
  'typeorm/guard/transactions/',
  'typeorm/guard/writes/',
];

/**
 * @typedef {object} SourceIf
 * @property {string} name `FILE:LINE:COLUMN`
 * @property {number} start its offset in the source
 * @property {[start: number, end: number]} condition its offsets in the source
 */

/** @param {string} file below the library's `src` */
function hasSwitches(file) {
  return FOLDERS.some((folder) => file.startsWith(folder));
}

/**
 * @param {string} file below the library's `src`
 * @param {string} source
 * @returns {SourceIf[]}
 */
function ifsIn(file, source) {
  const tree = ts.createSourceFile(file, source, ts.ScriptTarget.Latest);
  /** @type {SourceIf[]} */
  const found = [];
  /** @param {ts.Node} node */
  const visit = (node) => {
    if (ts.isIfStatement(node)) {
      const { line, character } = tree.getLineAndCharacterOfPosition(node.getStart(tree));
      found.push({
        name: `${file}:${line + 1}:${character + 1}`,
        start: node.getStart(tree),
        condition: [node.expression.pos, node.expression.end],
      });
    }
    ts.forEachChild(node, visit);
  };
  visit(tree);
  return found;
}

module.exports = { hasSwitches, ifsIn };
