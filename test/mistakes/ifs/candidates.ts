import { libraryFiles, records } from '../../branch-coverage/records.js';
import type { Selection } from './runner.js';
import { FOLDERS } from './switches.cjs';

export interface Candidate {
  /** `FILE:LINE:COLUMN` */
  readonly name: string;
  readonly code: string;
  /** The tests in which the condition was true, with the cheapest spec first. No other test can miss the branch. */
  readonly selections: (Selection & { readonly msPerTest: number })[];
}

/** About the time that a spec needs to load and to create its database. */
const START_MS = 2000;

/** Each `if` that has a switch, with its tests from the records of `npm run test:coverage`. */
export async function candidates(): Promise<Candidate[]> {
  const byBranch = new Map<string, Candidate>();
  for (const { file, source, coverage } of libraryFiles().filter(({ file }) => FOLDERS.test(file)))
    for (const [branch, { type, loc }] of Object.entries(coverage.branchMap)) {
      if (type !== 'if') continue;
      const { line, column } = loc.start;
      const code = source.split('\n')[line - 1].trim();
      byBranch.set(`${coverage.path} ${branch}.0`, {
        name: `${file}:${line}:${column + 1}`,
        code,
        selections: [],
      });
    }

  for await (const { spec, suite, tests, taken } of records()) {
    if (!spec || !suite || tests.length === 0) continue;
    for (const [path, arms] of Object.entries(taken))
      for (const [arm, indexes] of Object.entries(arms)) {
        const candidate = byBranch.get(`${path} ${arm}`);
        if (!candidate) continue;
        const taking = indexes.map((index) => tests[index]);
        const ms = taking.reduce((sum, test) => sum + test.ms, START_MS);
        candidate.selections.push({
          spec,
          suite,
          titles: taking.map(({ title }) => title),
          msPerTest: ms / taking.length,
        });
      }
  }
  for (const { selections } of byBranch.values()) selections.sort((a, b) => a.msPerTest - b.msPerTest);
  return [...byBranch.values()];
}
