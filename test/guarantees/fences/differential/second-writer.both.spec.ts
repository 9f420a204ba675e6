// Checks that the guard does not change the behaviour of correct programs, even when another writer changes the same
// row. `PROGRAMS`, `FIRST_PROGRAM` and `SEED` choose the programs.
import { isDeepStrictEqual } from 'node:util';

import {
  describeBehindPgBouncer,
  describeOnDatabases,
  type TestDatabase,
} from '../../../support/databases.js';
import { type Owner, Owners } from '../../../support/owners.js';
import { programCount } from '../../../support/suites.js';
import { InterleavedRuns } from './interleaved-run.js';
import { generateInterleaving, type Interleaving, Member, type MemberStep } from './interleavings.js';

const PROGRAMS = programCount({ short: 10, full: 60 });
const FIRST = Number(process.env['FIRST_PROGRAM'] ?? 0);

const setPlan: MemberStep = { call: 'load, change and save', values: { plan: 'v:gold' } };
const setCity: MemberStep = { call: 'load, change and save', values: { city: 'v:Rome' } };

describeOnDatabases(['postgres', 'mariadb'], 'writers that meet on one row', (start) =>
  testWriters(start, PROGRAMS),
);
// Behind PgBouncer, repeat programs that have already run on PostgreSQL above. The pooler only changes how connections
// are shared, which every program exercises.
describeBehindPgBouncer('writers that meet on one row', (start) =>
  testWriters(start, Math.ceil(PROGRAMS / 4)),
);

function testWriters(start: () => Promise<TestDatabase>, programs: number): void {
  let owners: Owners;
  let plain: Owner;
  let guarded: Record<string, Owner>;
  let runs: InterleavedRuns;

  beforeAll(async () => {
    owners = await Owners.on(await start(), [Member]);
    plain = await owners.add({ plain: true });
    guarded = {
      'by default': await owners.add(),
      'with transactions': await owners.add({ singleStatementSave: false }),
    };
    runs = await InterleavedRuns.on(owners.database, plain.dataSource);
  });
  afterAll(() => {
    runs.stop();
    return owners.stop();
  });

  async function differencesOf(program: Interleaving) {
    const expected = await runs.trace(plain, program);
    const differences = [];
    for (const [mode, owner] of Object.entries(guarded)) {
      const actual = await runs.trace(owner, program);
      for (const part of ['results', 'rows', 'audit'] as const)
        if (!isDeepStrictEqual(actual[part], expected[part]))
          differences.push(
            JSON.stringify({ mode, part, program, plain: expected[part], guarded: actual[part] }),
          );
    }
    return differences;
  }

  it(
    'have the same rows, results, errors and trigger records without the guard',
    async () => {
      const differences = [];
      for (let index = FIRST; index < FIRST + programs; index++)
        differences.push(
          ...(await differencesOf(generateInterleaving(index))).map((one) => `${index} ${one}`),
        );
      expect(differences).toEqual([]);
    },
    90_000 + PROGRAMS * 2_000,
  );

  const besideOutsider = (does: 'updates' | 'deletes'): Interleaving => ({
    branches: [[setPlan]],
    order: [],
    outside: { does, beginsAt: 0, commitsAt: Infinity },
  });

  it.each<[string, Interleaving, string[]]>([
    ['a second branch', { branches: [[setPlan], [setCity]], order: [] }, ['v:gold v:Rome v:own']],
    ["another program's UPDATE", besideOutsider('updates'), ['v:gold v:outside v:own']],
    ["another program's DELETE", besideOutsider('deletes'), []],
  ])('keep the change of %s beside save()', async (_name, program, rows) => {
    expect(await runs.trace(guarded['by default'] as Owner, program)).toMatchObject({ rows });
  });

  it('do not show an unchanged column in the error of save()', async () => {
    const program: Interleaving = { branches: [[{ call: 'save a duplicate', values: {} }]], order: [] };
    const { results } = await runs.trace(guarded['by default'] as Owner, program);
    expect(results).toEqual([[expect.stringMatching(/^QueryFailedError \w+ v:taken$/)]]);
  });
}
