/* What a generated program must report, and which rows it must leave. */
import { BALANCE, type Report } from './play.js';

const ERRORS = {
  'missing row': 'P2025',
  'duplicate key': 'P2002',
  'invalid argument': 'PrismaClientValidationError',
};

/** Balances by row. */
export type Rows = Record<number, number>;

/** The outcome of a step whose transaction stays open until it has ended. */
export function outcomeOf({ step }: Report): string {
  if (step.kind === 'write') return 'ok';
  if (step.kind === 'reads') return ERRORS['missing row'];
  if (step.kind === 'savepoint') return step.throws ? 'RangeError' : 'ok';
  return step.fault ? ERRORS[step.fault.kind] : `ok ${BALANCE} ${BALANCE + 1}`;
}

/**
 * The rows of a committed transaction: all of each step that has succeeded, and none of the others.
 *
 * As in plain Prisma, a failed savepoint also undoes what other branches wrote while it was open. So `stored` decides
 * whether such a step is whole or absent.
 */
export function rowsAfterCommit(reports: readonly Report[], stored: Rows): Rows {
  const failedSavepoints = reports.filter((one) => one.step.kind === 'savepoint' && !hasSucceeded(one));
  const kept = reports.filter((report) => {
    if (![report, ...report.inside].every(hasSucceeded)) return false;
    const mayBeUndone = failedSavepoints.some(
      ({ startedAt, endedAt }) => startedAt < report.endedAt && report.startedAt < endedAt,
    );
    return !mayBeUndone || Object.keys(rowsOf(report)).some((row) => row in stored);
  });
  return Object.assign({}, ...kept.map(rowsOf));
}

/** The errors of the batches with a fault, if another step ran beside them. */
export function errorsBesideOtherSteps(reports: readonly Report[]): readonly string[] {
  const isBeside = (one: Report, other: Report) =>
    other !== one &&
    !one.inside.includes(other) &&
    other.startedAt < one.endedAt &&
    one.startedAt < other.endedAt;
  return reports
    .filter(
      (one) => one.step.kind === 'batch' && one.step.fault && reports.some((other) => isBeside(one, other)),
    )
    .map(({ outcome }) => outcome);
}

function hasSucceeded({ outcome }: Report): boolean {
  return outcome.startsWith('ok');
}

function rowsOf({ step }: Report): Rows {
  if (step.kind === 'write') return { [step.row]: BALANCE };
  if (step.kind !== 'batch') return {};
  return Object.fromEntries(step.rows.map((row, index) => [row, BALANCE + (index === 0 ? 1 : 0)]));
}
