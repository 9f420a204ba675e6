import { mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

import { LEFT_OUT } from '../../scripts/suites.cjs';
import { run } from '../packaging/packed-library.js';
import { pathsBelow, REPOSITORY } from './repository-files.js';

const SUITES = ['short', 'matrix', 'full'];
const specs = ['libs', 'apps', 'test', 'simulation', 'bench', 'scripts']
  .flatMap(pathsBelow)
  .filter((path) => /([.-]spec|\.test)\.\w+$/.test(path));

function runJest(suite: string, ...args: string[]) {
  const environment = { TEST_SUITE: suite, TEST_ON: '', REQUIRE_SERVERS: '' };
  return run(process.execPath, ['node_modules/jest/bin/jest.js', ...args], REPOSITORY, environment);
}

describe('the suites', () => {
  it('together load each spec', () => {
    const listed = SUITES.map((suite) => runJest(suite, '--listTests').split('\n'));
    const suitesOf = (spec: string) =>
      SUITES.filter((_, i) => listed[i]!.includes(join(REPOSITORY, spec))).join();
    const expectedOf = (spec: string) => {
      if (spec.endsWith('.full.spec.ts')) return 'full';
      if (spec.endsWith('.matrix.spec.ts')) return 'matrix';
      return spec.endsWith('.both.spec.ts') ? 'short,matrix' : 'short';
    };
    expect(specs.length).toBeGreaterThan(500);
    expect(specs.filter((spec) => suitesOf(spec) !== expectedOf(spec))).toEqual([]);
  });

  it('fail a file whose name hides tests from the matrix', () => {
    expect(() => runJest('short', '--testMatch=**/suites.misnamed.example.ts')).toThrow(
      'End it with .both.spec.ts',
    );
  });

  it.each([
    ['short', ['no server', 'on Redis', '2 programs']],
    ['matrix', ['on Redis and MariaDB', '20 programs', '20 programs on MariaDB', 'slow']],
  ])('split the tests of one file, so that %s runs %j', (suite, titles) => {
    const folder = mkdtempSync(join(tmpdir(), 'lock-suites-'));
    try {
      const report = join(folder, 'report.json');
      runJest(suite, '--testMatch=**/suites.both.example.ts', '--json', `--outputFile=${report}`);
      const tests: { title: string }[] = JSON.parse(readFileSync(report, 'utf8')).testResults[0]
        .assertionResults;
      expect(tests.map(({ title }) => title).filter((title) => !title.endsWith(LEFT_OUT))).toEqual(titles);
    } finally {
      rmSync(folder, { recursive: true });
    }
  });

  it('all run in CI, the matrix as a sample for each commit and whole each night', () => {
    const script = readFileSync(join(REPOSITORY, '.ci/run'), 'utf8');
    expect(script).toMatch(/^PARTS=\(test matrix /m);
    expect(script).toMatch(/^part_test\(\) \{\n.* npm test$/m);
    expect(script).toMatch(/^part_matrix\(\) \{[^}]*ci-specs\.mjs matrix[^}]* npm run test:matrix -- /m);
    expect(script).toMatch(/^part_all-matrix\(\) \{\n.* env -u ROTATION npm run test:matrix$/m);
  });
});
