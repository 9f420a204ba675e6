// The assertions about the generated stale-commit programs, for each database and each set of transaction kinds.
import { isDeepStrictEqual } from 'node:util';

import type { TestDatabase } from '../../../support/databases.js';
import { generatePrograms, type Program, UNITS } from './programs.js';
import { type StaleRun, Takeovers } from './takeovers.js';

/** The last two are how PostgreSQL and MariaDB reject the pin of a fence that has changed since the snapshot. */
const REJECTIONS = ['FENCED_OUT', 'LEASE_LOST', 'STALE_TOKEN', '40001', 'ER_CHECKREAD'];

function falseOutcome({ hasCommitted, error }: StaleRun): string | undefined {
  if (error && hasCommitted) return `committed, but threw ${error.message}`;
  if (!error && !hasCommitted) return 'resolved, but did not commit';
  // If the work has caught a rejection by PostgreSQL, its COMMIT is a rollback.
  if (!error || error.name === 'RolledBackAtCommitError') return undefined;
  return REJECTIONS.includes(error.code ?? '') ? undefined : `threw ${error.code}: ${error.message}`;
}

/** Says what is wrong with a run. Undefined if nothing is. */
function faultOf(run: StaleRun): string | undefined {
  return falseOutcome(run) ?? (run.isStale && run.hasCommitted ? 'committed' : undefined);
}

export function testStaleCommits(start: () => Promise<TestDatabase>, count: number, units = UNITS): void {
  const timeoutMs = 90_000 + count * 1_000;
  const sample = (name: string, share: number): Program[] =>
    generatePrograms(name, Object.keys(units), Math.ceil(count * share));
  let takeovers: Takeovers;
  beforeAll(async () => void (takeovers = await Takeovers.on(await start(), units)));
  afterAll(() => takeovers.owners.stop());
  beforeEach(() => void jest.spyOn(process, 'emitWarning').mockImplementation(() => undefined));
  afterEach(() => jest.restoreAllMocks());

  it(
    'commit nothing for a stale owner',
    async () => {
      const owner = await takeovers.addOwner();
      const faults: string[] = [];
      let staleRuns = 0;
      for (const program of sample('stale', 1)) {
        const run = await takeovers.runStale(owner, program).catch((cause: unknown) => {
          throw new Error(`Could not run: ${describe(program)}`, { cause });
        });
        const fault = faultOf(run);
        if (fault) faults.push(`${describe(program)}: ${fault}`);
        if (run.isStale) staleRuns += 1;
      }
      expect(faults).toEqual([]);
      expect(staleRuns).toBeGreaterThan(0);
    },
    timeoutMs,
  );

  it(
    'give a rightful owner the results and rows of plain TypeORM',
    async () => {
      const owner = await takeovers.addOwner();
      const differences: unknown[] = [];
      for (const program of sample('rightful', 1 / 4)) {
        const expected = await takeovers.runRightful(takeovers.plain, program);
        const actual = await takeovers.runRightful(owner, program);
        if (!isDeepStrictEqual(actual, expected))
          differences.push(JSON.stringify({ program, expected, actual }));
      }
      expect(differences).toEqual([]);
    },
    timeoutMs,
  );
}

function describe({ way, unit, pause, owner, status }: Program): string {
  return `${way}, ${unit}, ${status}, pauses ${pause}, ${owner}`;
}
