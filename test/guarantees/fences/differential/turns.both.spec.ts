// Checks that the comparison of versions changes no correct program on one healthy server. `PROGRAMS`, `FIRST_PROGRAM` and
// `SEED` choose the programs.
import { isDeepStrictEqual } from 'node:util';

import {
  describeBehindPgBouncer,
  describeOnDatabases,
  type TestDatabase,
} from '../../../support/databases.js';
import { programCount } from '../../../support/suites.js';
import { TurnRuns } from './turn-runs.js';
import { generateTurns } from './turns.js';

const PROGRAMS = programCount({ short: 15, full: 100 });
const FIRST = Number(process.env['FIRST_PROGRAM'] ?? 0);
const MOST_DIFFERENCES = 3;

describeOnDatabases(['postgres', 'mariadb', 'mysql'], 'owners and tenants that take turns', testTurns);
describeBehindPgBouncer('owners and tenants that take turns', testTurns);

function testTurns(start: () => Promise<TestDatabase>): void {
  let runs: TurnRuns;
  beforeAll(async () => void (runs = await TurnRuns.on(await start())));
  afterAll(() => runs.stop());

  it(
    'have the same rows, results and errors without the guard',
    async () => {
      const differences = [];
      let comparisons = 0;
      for (let index = FIRST; index < FIRST + PROGRAMS && differences.length < MOST_DIFFERENCES; index++) {
        const program = generateTurns(index);
        const [plain, guarded] = [await runs.trace('plain', program), await runs.trace('guarded', program)];
        comparisons += runs.sent.take().filter((sql) => sql.includes('after an old read')).length;
        if (!isDeepStrictEqual(guarded, plain)) differences.push({ index, program, plain, guarded });
      }

      expect(differences.map(({ index, guarded }) => ({ index, ...guarded }))).toEqual(
        differences.map(({ index, plain }) => ({ index, ...plain })),
      );
      expect(comparisons).toBeGreaterThan(PROGRAMS);
    },
    90_000 + PROGRAMS * 2_000,
  );
}
