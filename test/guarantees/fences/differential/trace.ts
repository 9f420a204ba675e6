// What comparison.ts compares of two runs, and what it leaves out because the guard changes it on purpose.
import type { CallStep, Program, Step } from './programs.js';
import type { Outcome } from './run-program.js';
import type { Statements } from './statement-log.js';

/** All that the application can see of one run. */
export interface Trace extends Outcome {
  readonly rows: readonly string[];
  readonly statements: Statements;
  readonly subscriberReads: readonly string[];
  /** A correct program has none. */
  readonly violations: readonly string[];
}

/** An enforcing guard increments the version in an upsert, as `save()` does. */
export const UPSERT = /upsert|orUpdate/;
/** Outside a transaction, the guard begins one, to send these writes together with their stamp. */
export const OWN_TRANSACTION = /^relation query builder|^remove\(\) with transaction: false/;
/** Generated programs do not keep their writes to two invoices in one transaction. */
const SPLIT_TRANSFER = 'second transaction under a multi-key lock';

export function withoutIntendedDifferences(trace: Trace, program: Program): Trace {
  const calls = callsIn(program.steps);
  const ownControl = new Set(
    calls
      .filter(({ call }) => OWN_TRANSACTION.test(call))
      .flatMap(({ n }) =>
        ['BEGIN', 'COMMIT', 'ROLLBACK', 'SAVEPOINT', 'RELEASE', 'ROLLBACK TO'].map((verb) => `#${n} ${verb}`),
      ),
  );
  const hasUpsert = calls.some(({ call }) => UPSERT.test(call));
  const unversioned = (text: string) => (hasUpsert ? text.replace(/version\\*":\d+| v\d+/g, '') : text);
  return {
    ...trace,
    calls: mapValues(trace.calls, unversioned),
    rows: trace.rows.map(unversioned),
    statements: mapValues(trace.statements, (sent) => sent.filter((statement) => !ownControl.has(statement))),
    violations: trace.violations.filter((problem) => !problem.includes(SPLIT_TRANSFER)),
  };
}

export function hasSave({ steps }: Program): boolean {
  return callsIn(steps).some(({ call }) => call.includes('save'));
}

export function callsIn(steps: readonly Step[]): CallStep[] {
  return steps.flatMap((step) => (step.kind === 'call' ? step : 'steps' in step ? callsIn(step.steps) : []));
}

function mapValues<T>(record: Record<string, T>, change: (value: T) => T): Record<string, T> {
  return Object.fromEntries(Object.entries(record).map(([key, value]) => [key, change(value)]));
}
