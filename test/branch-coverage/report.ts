import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import istanbul from 'istanbul-lib-coverage';

import { COVERAGE, type LibraryFile, records } from './records.js';

/** Prints the branch coverage of each top folder, and lists the branches that no test took in a file. */
export async function report(files: readonly LibraryFile[]): Promise<void> {
  await countTakenBranches(files);
  const summaries = new Map<string, istanbul.CoverageSummary>();
  const total = istanbul.createCoverageSummary();
  for (const { file, coverage } of files) {
    const summary = istanbul.createFileCoverage(coverage).toSummary();
    const folder = file.includes('/') ? file.slice(0, file.indexOf('/') + 1) : './';
    summaries.set(folder, (summaries.get(folder) ?? istanbul.createCoverageSummary()).merge(summary));
    total.merge(summary);
  }
  for (const [name, { branches }] of summaries.set('the library', total)) {
    if (branches.total === 0) continue;
    const share = `${branches.pct.toFixed(1).padStart(5)}%`;
    console.log(`${name.padEnd(14)} ${share}  ${branches.covered} of ${branches.total} branches`);
  }
  writeFileSync(join(COVERAGE, 'untaken.txt'), files.flatMap(untakenBranchesOf).join(''));
  console.log('coverage/untaken.txt lists the branches that no test took.');
}

async function countTakenBranches(files: readonly LibraryFile[]): Promise<void> {
  const counters = new Map(files.map(({ coverage }) => [coverage.path, coverage.b]));
  for await (const { taken } of records())
    for (const [path, arms] of Object.entries(taken))
      for (const [name, tests] of Object.entries(arms)) {
        const [branch = '', arm] = name.split('.');
        const counts = counters.get(path)?.[branch];
        if (counts) counts[Number(arm)] += tests.length;
      }
}

function untakenBranchesOf({ file, source, coverage }: LibraryFile): string[] {
  const lines = source.split('\n');
  return Object.entries(coverage.branchMap).flatMap(([branch, { type, loc, locations }]) =>
    locations.flatMap((location, arm) => {
      if (coverage.b[branch][arm] > 0) return [];
      const { start, end } = type === 'if' ? loc : location;
      const code = lines[start.line - 1].slice(
        start.column,
        end.line === start.line ? end.column : undefined,
      );
      const kind = type === 'if' ? `never ${arm === 0 ? 'true' : 'false'}` : type;
      return [`${file}:${start.line}:${start.column + 1} ${kind}: ${code}\n`];
    }),
  );
}
