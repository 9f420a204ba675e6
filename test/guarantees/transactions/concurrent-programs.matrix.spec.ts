// Two or three generated programs at once on one key. CONCURRENT_PROGRAMS sets how many groups run.
import { isDeepStrictEqual } from 'node:util';

import { describeOnDatabases } from '../../support/databases.js';
import { Owners, type Owner } from '../../support/owners.js';
import { ENTITIES } from '../fences/differential/calls.js';
import { describeProgram, generateProgram, type Program } from '../fences/differential/programs.js';
import { type Outcome, runProgram } from '../fences/differential/run-program.js';
import { Tables } from '../fences/differential/tables.js';
import { ambientManager, generateLedgerPrograms, Ledger, read } from './ledger-programs.js';

const GROUPS = Number(process.env['CONCURRENT_PROGRAMS'] ?? 25);
const TIMEOUT_MS = 90_000 + GROUPS * 1_000;

describeOnDatabases(['postgres', 'mariadb'], 'Concurrent programs', (start, dialect) => {
  let owners: Owners;
  let guarded: Owner;
  let unguarded: Owner;
  let tables: Tables;

  beforeAll(async () => {
    jest.spyOn(process, 'emitWarning').mockImplementation(() => undefined);
    owners = await Owners.on(await start(), ENTITIES);
    guarded = await owners.add({ currentManager: () => ambientManager.getStore() });
    unguarded = await owners.add({ plain: true });
    tables = await Tables.of(owners.database);
  });
  afterAll(async () => {
    await tables.close();
    await owners.stop();
  });

  /**
   * Runs the programs one after another, as the reference result. It may use the guard, because the differential test
   * shows that the guard does not change a program that runs alone.
   */
  async function serially(programs: readonly Program[], order: readonly number[]) {
    await tables.reset();
    const outcomes: Outcome[] = [];
    for (const i of order) outcomes[i] = await runProgram(guarded, programs[i] as Program);
    return { outcomes, rows: await tables.rows() };
  }

  it(
    'get the results and leave the rows of some serial order',
    async () => {
      for (let group = 0; group < GROUPS; group += 1) {
        const indexes = group % 3 === 0 ? [0, 1, 2] : [0, 1];
        const programs = indexes.map((i) => onlyLocked(generateProgram(dialect, group * 3 + i, ['a'])));
        await tables.reset();
        const outcomes = await Promise.all(programs.map((program) => runProgram(guarded, program)));
        const actual = { outcomes, rows: await tables.rows() };
        const serial = [];
        for (const order of permutations(indexes)) {
          serial.push(await serially(programs, order));
          if (isDeepStrictEqual(serial.at(-1), actual)) break;
        }
        const mismatch = { programs: programs.map(describeProgram), actual, serial };
        expect(isDeepStrictEqual(serial.at(-1), actual) ? '' : JSON.stringify(mismatch)).toBe('');
      }
    },
    TIMEOUT_MS,
  );

  it(
    'store exactly the additions that were confirmed, among listeners and calls without a manager',
    async () => {
      const failures = new Set<string>();
      for (let group = 0; group < GROUPS * 2; group += 1) {
        const programs = generateLedgerPrograms(group);
        await tables.reset();
        const ledger = new Ledger(guarded);
        await ledger.run(programs);
        const { manager } = unguarded.dataSource;
        const stored = {
          fenced: (await read(manager, 'fenced')) - 100,
          unfenced: await read(manager, 'unfenced'),
        };
        expect({ programs, ...stored }).toEqual({ programs, ...ledger.confirmed });
        for (const code of ledger.failures) failures.add(code);
      }
      expect([...failures].sort()).toEqual(['LOCK_TIMEOUT', 'OUTSIDE_TRANSACTION']);
    },
    TIMEOUT_MS,
  );
});

/**
 * Removes the steps outside the lock from a program's transactions. Such writes may interleave with anything, so their
 * result need not match any serial order.
 */
function onlyLocked(program: Program): Program {
  const steps = program.steps.map((step) =>
    step.kind === 'transaction'
      ? { ...step, steps: step.steps.filter(({ kind }) => kind === 'locked') }
      : step,
  );
  return { ...program, steps };
}

function permutations(values: readonly number[]): number[][] {
  if (values.length === 0) return [[]];
  return values.flatMap((first) =>
    permutations(values.filter((other) => other !== first)).map((rest) => [first, ...rest]),
  );
}
