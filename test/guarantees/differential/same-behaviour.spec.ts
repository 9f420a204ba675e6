// The guard leaves correct programs alone. `PROGRAMS`, `FIRST_PROGRAM` and `SEED` choose how many programs run on each database, and which.
import {
  type DatabaseKind,
  describeBehindPgBouncer,
  describeOnEachDialect,
  type TestDatabase,
} from '../../support/databases.js';
import { Comparison } from './comparison.js';
import type { Step } from './programs.js';

const PROGRAMS = Number(process.env['PROGRAMS'] ?? 100);
const FIRST = Number(process.env['FIRST_PROGRAM'] ?? 0);
/** Shrinking is slow, so a short run ends at its first difference. */
const MAX_DIFFERENCES = Math.ceil(PROGRAMS / 100);
const PROGRESS_EVERY = 250;

const call = (name: string, n: number): Step => ({ kind: 'call', call: name, id: 'a', n });

describeOnEachDialect('generated programs', (start, _, kind) => testPrograms(start, kind, PROGRAMS));
// These programs have run on PostgreSQL above. The pooler only changes how connections are shared, which all of them exercise.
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
        // A long run reports as it goes.
        if (difference) process.stderr.write(`${JSON.stringify(difference)}\n`);
        if (done % PROGRESS_EVERY === 0)
          process.stderr.write(`${kind}: ${done} programs, ${differences.length} differ\n`);
      }
      expect(differences).toEqual([]);
    },
    90_000 + PROGRAMS * 2_000,
  );

  // A long run has found this, and the first hundred programs do not contain it.
  const differenceOf = (step: Step) =>
    comparison.difference({ ids: ['a'], newConnections: false, latencyMs: 0, steps: [step] });

  // On SQLite, concurrent transactions get in each other's way without the guard too.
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
