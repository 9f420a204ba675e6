// Checks that the guard does not change the behaviour of correct programs. `PROGRAMS`, `FIRST_PROGRAM` and `SEED`
// choose how many programs run on each database, and which.
import {
  type DatabaseKind,
  describeBehindPgBouncer,
  describeOnEachDialect,
  type TestDatabase,
} from '../../../support/databases.js';
import { programCount } from '../../../support/suites.js';
import { Comparison } from './comparison.js';
import type { Step } from './programs.js';

const PROGRAMS = programCount({ short: 20, full: 100 });
const FIRST = Number(process.env['FIRST_PROGRAM'] ?? 0);
/**
 * How many differences to collect before stopping. Shrinking a failing program is slow, so a short run stops at the
 * first.
 */
const MAX_DIFFERENCES = Math.ceil(PROGRAMS / 100);
const PROGRESS_EVERY = 250;

const call = (name: string, n: number): Step => ({ kind: 'call', call: name, id: 'a', n });

describeOnEachDialect('generated programs', (start, _, kind) => testPrograms(start, kind, PROGRAMS));
// Run fewer programs behind PgBouncer, since they have all run on PostgreSQL above. The pooler only changes how
// connections are shared, which every program exercises.
describeBehindPgBouncer('generated programs', (start, _, kind) =>
  testPrograms(start, kind, Math.ceil(PROGRAMS / 4)),
);

function testPrograms(start: () => Promise<TestDatabase>, kind: DatabaseKind, programs: number): void {
  let comparison: Comparison;
  beforeAll(async () => void (comparison = await Comparison.on(await start())));
  afterAll(() => comparison.stop());

  it(
    'have the same rows, statement order and outcome without the guard, observing and enforcing',
    async () => {
      const differences = [];
      for (let done = 1; done <= programs && differences.length < MAX_DIFFERENCES; done++) {
        const difference = await comparison.check(FIRST + done - 1);
        if (difference) differences.push(difference);
        // Print each difference at once, so that a long run shows it before the end.
        if (difference) process.stderr.write(`${JSON.stringify(difference)}\n`);
        if (done % PROGRESS_EVERY === 0)
          process.stderr.write(`${kind}: ${done} programs, ${differences.length} differ\n`);
      }
      expect(differences).toEqual([]);
    },
    90_000 + PROGRAMS * 2_000,
  );

  // Runs a fixed program, for regression tests of cases that a long run found but the first hundred generated programs
  // do not contain.
  const differenceOf = (step: Step) =>
    comparison.difference({ ids: ['a'], newConnections: false, latencyMs: 0, steps: [step] });

  // Skip SQLite, where concurrent transactions interfere with each other even without the guard.
  if (kind !== 'sqlite')
    it('do not take a job that created its runner beside BEGIN for a part of that transaction', async () => {
      const first: Step = {
        kind: 'transaction',
        style: 'runner',
        steps: [{ kind: 'pause' }, { kind: 'pause' }],
      };
      const second: Step = { kind: 'transaction', style: 'helper', steps: [call('settle if ready', 1)] };
      const jobs: Step = { kind: 'independent', steps: [first, second] };
      expect(await differenceOf({ kind: 'locked', steps: [jobs] })).toBeUndefined();
    });

  it.each(['require a missing note', 'insert a duplicate note'])(
    'keep the result of a write without rows, beside "%s"',
    async (failure) => {
      const both: Step = { kind: 'all', steps: [call('restore', 1), call(failure, 2)] };
      const transaction: Step = { kind: 'transaction', style: 'callback', steps: [both] };
      expect(await differenceOf({ kind: 'locked', steps: [transaction] })).toBeUndefined();
    },
  );
}
