import { execFileSync } from 'node:child_process';
import { join } from 'node:path';

import { REPOSITORY } from './repository-files.js';

/** The lines that the reporter prints after a run in which the spec files took these times. */
function summaryOf(runtimesMs: readonly number[], suite = 'matrix'): string[] {
  const results = {
    numPassedTests: 40,
    numFailedTests: 1,
    numRuntimeErrorTestSuites: 1,
    numPendingTests: 3,
    numTodoTests: 0,
    testResults: runtimesMs.map((runtime, i) => ({
      testFilePath: join(REPOSITORY, `test/${i}.spec.ts`),
      perfStats: { runtime },
      testResults: [],
    })),
  };
  const program = `
    import Reporter from './scripts/summary-reporter.mjs';
    new Reporter().onRunComplete(undefined, ${JSON.stringify(results)});
  `;
  const options = { cwd: REPOSITORY, encoding: 'utf8', env: { TEST_SUITE: suite } } as const;
  const output = execFileSync(process.execPath, ['--input-type=module', '-e', program], options);
  return output.trimEnd().split('\n');
}

describe('the summary of a test run', () => {
  const COUNTS = '40 passed, 2 failed, 3 skipped';

  it('names the ten slowest files, and ends with the counts', () => {
    const lines = summaryOf([900, 120_000, 10, 3_000, 4_000, 5_000, 6_000, 7_000, 8_000, 9_000, 10_500, 20]);
    expect(lines.slice(0, 3)).toEqual([
      'Slowest files:',
      '  120.0 s  test/1.spec.ts',
      '   10.5 s  test/10.spec.ts',
    ]);
    expect(lines.slice(10)).toEqual(['    0.9 s  test/0.spec.ts', COUNTS]);
  });

  it('says what npm test has left out, and what runs it', () => {
    expect(summaryOf([900], 'short').join('\n')).toMatch(/^Left out: [^]* npm run test:matrix\n40 passed/);
  });

  it('has only the counts after a few files', () => expect(summaryOf([900, 10])).toEqual([COUNTS]));
});
