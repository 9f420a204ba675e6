// Checks that code written for earlier releases still compiles. Each release has a sample program that implements our
// interfaces and switches on our unions, covering what that release added or changed.
import { join } from 'node:path';

import ts from 'typescript';

import { type Release, RELEASES, REPOSITORY } from './releases.js';

/**
 * For each release, the declarations in its program that no longer compile. docs/upgrading/index.md has the fix for each, and
 * the program of 0.5 shows the fixed code. Add an entry only when a union that docs/upgrading/index.md lists as open gains a
 * member.
 */
const NEEDS_UPGRADE: Record<Release, readonly string[]> = {
  '0.1': ['fakeAttempt', 'partAsPrimitive', 'switchOnLoss', 'switchOnCode'],
  '0.2': ['fakeAttempt', 'repairedBy'],
  '0.3': ['fakeAttempt'],
  '0.4': ['switchOnEvent'],
  '0.5': ['switchOnReason'],
  '0.6': [],
  '0.7': [],
  '0.8': [],
  '0.9': [],
  '0.10': [],
  '1.0': [],
  '1.1': [],
  '1.2': [],
  '1.3': [],
  '1.4': [],
  '1.5': [],
  '1.6': [],
};

const programOf = (release: Release) => join(import.meta.dirname, release, 'program.ts');

/** Compiles the sample programs. Returns a function that gives one program's errors, keyed by the declaration that contains them. */
function compile() {
  const { config } = ts.readConfigFile(join(REPOSITORY, 'tsconfig.json'), ts.sys.readFile);
  const { options } = ts.parseJsonConfigFileContent(
    { ...config, include: [], files: [] },
    ts.sys,
    REPOSITORY,
  );
  const program = ts.createProgram(RELEASES.map(programOf), {
    ...options,
    types: ['node'],
    rootDir: REPOSITORY,
  });
  return (release: Release): Record<string, string> => {
    const file = program.getSourceFile(programOf(release))!;
    const errors = [...program.getSyntacticDiagnostics(file), ...program.getSemanticDiagnostics(file)];
    return Object.fromEntries(
      errors.map(({ start = 0, messageText }) => {
        const text = file.statements.find(({ end }) => start < end)!.getText(file);
        const name = /(?:const|class|function) (\w+)/.exec(text)?.[1] ?? text;
        return [name, ts.flattenDiagnosticMessageText(messageText, '\n')];
      }),
    );
  };
}

let errorsToday: ReturnType<typeof compile>;
beforeAll(() => void (errorsToday = compile()));

describe.each(RELEASES)('the program of %s', (release) => {
  it('compiles today, except where the upgrade page has a step', () => {
    const expected = NEEDS_UPGRADE[release].map((name) => [name, expect.any(String)]);
    expect(errorsToday(release)).toEqual(Object.fromEntries(expected));
  });
});
