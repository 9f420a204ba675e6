import { spawnSync } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';

import {
  ALWAYS,
  guaranteesIn,
  matrixSpecs,
  requiredSpecs,
  ROTATED_SPECS,
  rotatedSpecs,
  specsNamed,
  TOO_LONG,
} from '../../scripts/ci-plan.mjs';
import { describeOnPosix } from '../support/servers/describe-with-servers.js';
import { pathsBelow, REPOSITORY } from './repository-files.js';

const isFull = (spec: string) => spec.endsWith('.full.spec.ts');
const isOfMatrix = (spec: string) => /\.(matrix|both)\.spec\.ts$/.test(spec);

describe('the specs that CI runs', () => {
  const specs = ['libs', 'apps', 'test', 'simulation']
    .flatMap(pathsBelow)
    .filter((path) => path.endsWith('spec.ts'));
  const guarantees = guaranteesIn(readFileSync(join(REPOSITORY, 'docs/reference/guarantees.md'), 'utf8'));

  it('include a test of each documented guarantee', () => {
    const required = [...requiredSpecs(guarantees, specs), ...matrixSpecs('0', guarantees, specs)];
    const runs = (name: string) =>
      specsNamed(name, specs).some((spec) => !(isFull(spec) || isOfMatrix(spec)) || required.includes(spec));
    expect(guarantees.length).toBeGreaterThanOrEqual(40);
    expect(guarantees.filter(({ tests }) => !tests.some(runs))).toEqual([]);
  });

  it('are chosen from lists that name existing specs', () => {
    expect([...ALWAYS, ...TOO_LONG].filter((name) => !specsNamed(name, specs).some(isFull))).toEqual([]);
  });

  it('reach every spec of the matrix over many commits', () => {
    const samples = Array.from({ length: 60 }, (_, commit) => matrixSpecs(String(commit), guarantees, specs));
    expect(new Set(samples.flat())).toEqual(new Set(specs.filter(isOfMatrix)));
  });

  it('reach every other full spec over many commits, except the long ones', () => {
    const required = requiredSpecs(guarantees, specs);
    const samples = Array.from({ length: 800 }, (_, commit) => rotatedSpecs(String(commit), required, specs));
    const reached = new Set([...required, ...samples.flat()]);
    const tooLong = TOO_LONG.flatMap((name) => specsNamed(name, specs)).filter(
      (spec) => isFull(spec) && !required.includes(spec),
    );
    expect(specs.filter((spec) => isFull(spec) && !reached.has(spec)).sort()).toEqual(tooLong.sort());
    expect(samples.filter((sample) => sample.length !== ROTATED_SPECS)).toEqual([]);
    expect(rotatedSpecs('0', required, [...specs].reverse())).toEqual(samples[0]);
  });
});

describe('the parts of CI', () => {
  const read = (file: string) => readFileSync(join(REPOSITORY, file), 'utf8');

  it('each have a job in the workflow', () => {
    const lists = [...read('.github/workflows/ci.yml').matchAll(/'(\[".*\])'/g)];
    const [scheduled, ofCommit] = lists.map(([, list]) => JSON.parse(list!));
    const script = read('.ci/run');
    expect(ofCommit).toEqual(/^PARTS=\((.*)\)$/m.exec(script)![1]!.split(' '));
    expect([...ofCommit, ...scheduled]).toEqual(script.match(/(?<=^part_)[\w-]+/gm));
  });
});

describeOnPosix('.ci/run', () => {
  it('starts no part if one of the given names is unknown', () => {
    const ended = spawnSync('bash', ['.ci/run', 'test', 'tests'], { cwd: REPOSITORY, encoding: 'utf8' });
    expect(ended).toMatchObject({
      status: 2,
      stdout: '',
      stderr: expect.stringContaining('no part "tests"'),
    });
  });
});

describe('a guarantee', () => {
  const specs = ['test/a/short.spec.ts', 'test/b/one.full.spec.ts', 'test/b/two.full.spec.ts'];
  const requiredFor = (tests: string) =>
    requiredSpecs(
      guaranteesIn(`| Guarantee | Test |\n| - | - |\n| It holds for \`a \\| b\` | ${tests} |\n`),
      specs,
    );

  it.each([
    ['`two.full.spec.ts`, `one.full.spec.ts`', ['test/b/two.full.spec.ts']],
    ['`test/b`', ['test/b/one.full.spec.ts', 'test/b/two.full.spec.ts']],
    ['`one.full.spec.ts`, `short.spec.ts`', []],
  ])('with the tests %s adds %j to every run', (tests, added) => {
    expect(requiredFor(tests)).toEqual(added);
  });

  it.each([
    ['See the manual', 'names no test'],
    ['`short.spec.ts`, `gone.full.spec.ts`', 'names gone.full.spec.ts, which does not exist'],
  ])('with the tests "%s" fails the run', (tests, message) => {
    expect(() => requiredFor(tests)).toThrow(message);
  });
});
