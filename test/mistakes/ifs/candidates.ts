import type { CoverageRecord } from '../../branch-coverage/recorder.cjs';
import { type LibraryFile, libraryFiles, records } from '../../branch-coverage/records.js';
import type { Selection } from './runner.js';
import { hasSwitches } from './source-ifs.cjs';

export interface Candidate {
  /** `FILE:LINE:COLUMN` */
  readonly name: string;
  readonly code: string;
  /** Changes with the source of the file. */
  readonly version: string;
  /** The tests in which the condition was true, with the most promising spec first. No other test can miss the branch. */
  readonly selections: readonly Selection[];
}

/** One run of a spec, and the branches of one source file that it took. */
interface Visit extends Omit<Selection, 'tests'> {
  readonly tests: CoverageRecord['tests'];
  readonly arms: CoverageRecord['taken'][string];
}

/** About the time that a spec needs to load and to create its database. */
const START_MS = 2000;

/** Each `if` that has a switch, with its tests from the records of `npm run test:coverage`. */
export async function candidates(): Promise<Candidate[]> {
  const files = libraryFiles().filter(({ file }) => hasSwitches(file));
  const visits = new Map(files.map(({ coverage }) => [coverage.path, [] as Visit[]]));
  for await (const { spec, suite, tests, taken } of records()) {
    if (!spec || !suite || tests.length === 0) continue;
    for (const [path, arms] of Object.entries(taken)) visits.get(path)?.push({ spec, suite, tests, arms });
  }
  return files.flatMap((file) => candidatesIn(file, visits.get(file.coverage.path) ?? []));
}

function candidatesIn({ file, source, coverage }: LibraryFile, visits: readonly Visit[]): Candidate[] {
  const lines = source.split('\n');
  const focusOf = focusAmong(visits);
  return Object.entries(coverage.branchMap)
    .filter(([, { type }]) => type === 'if')
    .map(([branch, { loc }]) => {
      const selections = visits.flatMap((visit) => {
        const { spec, suite, arms } = visit;
        const tests = (arms[`${branch}.0`] ?? []).map((index) => visit.tests[index]);
        if (tests.length === 0) return [];
        const ms = tests.reduce((sum, test) => sum + test.ms, START_MS);
        return { selection: { spec, suite, tests }, promise: focusOf(visit) / Math.sqrt(ms) };
      });
      return {
        name: `${file}:${loc.start.line}:${loc.start.column + 1}`,
        code: lines[loc.start.line - 1].trim(),
        version: coverage.path,
        selections: selections.sort((a, b) => b.promise - a.promise).map(({ selection }) => selection),
      };
    });
}

/** A spec that is about a file takes the branches that few other specs take. */
function focusAmong(visits: readonly Visit[]): (visit: Visit) => number {
  const takers = new Map<string, number>();
  for (const arm of visits.flatMap(({ arms }) => Object.keys(arms)))
    takers.set(arm, (takers.get(arm) ?? 0) + 1);
  return ({ arms }) => Object.keys(arms).reduce((sum, arm) => sum + 1 / (takers.get(arm) ?? 1), 0);
}
