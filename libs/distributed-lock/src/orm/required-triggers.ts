// Requires a write trigger for each key of a `FencedDatabase`. Without one, a write that forgets `tx` stays after a rollback.

import { type KeyTemplate, type PassFlag, verdictOf, type Warning, warningOf } from '../core/index.js';
import { passRows } from '../sql/fence/index.js';
import type { SqlDatabase, SqlSession } from '../sql/index.js';
import { triggerKeys } from '../sql/write-trigger/index.js';

interface TriggerReport {
  /** For keys that have never had a trigger. They fail the boot. */
  readonly mistakes: readonly Warning[];
  /** For keys that have lost theirs, as after `--down`. */
  readonly warnings: readonly Warning[];
  /** Stores which keys have a trigger now. Never rejects. */
  readonly remember: () => Promise<unknown>;
}

/** Takes one round trip if all keys have their trigger. Never rejects. */
export async function inspectTriggers(
  database: SqlDatabase,
  session: SqlSession,
  templates: readonly KeyTemplate[],
): Promise<TriggerReport> {
  const dialect = database.dialect === 'postgres' ? 'postgres' : 'mysql';
  const found = templates.length > 0 ? await triggerKeys(session, dialect) : undefined;
  const passFlagOf = (keys: readonly KeyTemplate[]): PassFlag =>
    passRows(
      database,
      session,
      keys.map(({ literals }) => `trigger ${literals.join('<>')}`),
    );
  const passing = templates.filter((template) => found?.has(template));
  const mistakes: Warning[] = [];
  const warnings: Warning[] = [];
  for (const template of templates) {
    if (!found?.isComplete || passing.includes(template)) continue;
    const verdict = await verdictOf(false, passFlagOf([template]));
    (verdict === 'reject' ? mistakes : warnings).push(
      warningOf('WRITE_TRIGGER_MISSING', { key: template.text, dialect }),
    );
  }
  return {
    mistakes,
    warnings,
    remember: async () => passing.length > 0 && verdictOf(true, passFlagOf(passing)),
  };
}
