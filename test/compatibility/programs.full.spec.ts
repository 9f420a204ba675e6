// Compiles a program of each release, which implements our interfaces and switches on our unions. Each one has what its
// release added or changed. It is compiled against that release, too, which shows that it was valid there.
import { join } from 'node:path';

import ts from 'typescript';

import { type Release, RELEASES, REPOSITORY, sourcesOf } from './releases.js';

/**
 * The declarations that no longer compile. docs/upgrading.md has the step for each one, and the program of 0.5 shows it. Only the
 * growth of a union that the page lists as open may add to this.
 */
const NEEDS_UPGRADE: Record<Release, readonly string[]> = {
  '0.1': ['fakeAttempt', 'partAsPrimitive', 'switchOnLoss', 'switchOnCode'],
  '0.2': ['fakeAttempt', 'repairedBy'],
  '0.3': ['fakeAttempt'],
  '0.4': ['switchOnEvent'],
  '0.5': ['switchOnReason'],
  '0.6': [],
};

const programOf = (release: Release) => join(import.meta.dirname, release, 'program.ts');

/** Returns a function that gives the errors of a program, by the name of the declaration that has them. */
function compile(root: string, releases: readonly Release[]) {
  const { config } = ts.readConfigFile(join(root, 'tsconfig.json'), ts.sys.readFile);
  const { options } = ts.parseJsonConfigFileContent({ ...config, include: [], files: [] }, ts.sys, root);
  const program = ts.createProgram(releases.map(programOf), {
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
beforeAll(() => void (errorsToday = compile(REPOSITORY, RELEASES)));

describe.each(RELEASES)('the program of %s', (release) => {
  it('compiles against its release', () => {
    expect(compile(sourcesOf(release), [release])(release)).toEqual({});
  });

  it('compiles today, except where the upgrade page has a step', () => {
    const expected = NEEDS_UPGRADE[release].map((name) => [name, expect.any(String)]);
    expect(errorsToday(release)).toEqual(Object.fromEntries(expected));
  });
});
