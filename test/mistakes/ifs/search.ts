// Searches for a test that fails without one `if`.
import type { Outcome, Selection } from './runner.js';

/** What the tests of one spec say about an `if`. */
export type Finding =
  | { readonly kind: 'found'; readonly title: string }
  | { readonly kind: 'survived' }
  /** A test failed, but it also fails with the `if`, or it did not fail again. */
  | { readonly kind: 'unclear'; readonly title: string };

/** Runs tests, without the `if` that `disabled` names. */
export type Run = (selection: Selection, disabled?: string) => Promise<Outcome>;

const WHOLE_FILE = 'the whole file';

/**
 * A failure counts only if the test then passes with the `if`, and fails without it a second time. On a busy machine, a test may fail
 * for another reason.
 */
export async function searchSpec(run: Run, selection: Selection, name: string): Promise<Finding> {
  const { hasPassed, failedTitle } = await run(selection, name);
  if (hasPassed) return { kind: 'survived' };

  const title = failedTitle ?? WHOLE_FILE;
  const failedTests = selection.tests.filter((test) => test.title === failedTitle);
  const suspect = failedTests.length > 0 ? { ...selection, tests: failedTests } : selection;
  if ((await run(suspect)).hasPassed && !(await run(suspect, name)).hasPassed)
    return { kind: 'found', title };

  // The run has stopped at the failure, so later tests have not been tried.
  const others = selection.tests.filter((test) => !suspect.tests.includes(test));
  const finding =
    others.length > 0 ? await searchSpec(run, { ...selection, tests: others }, name) : undefined;
  return finding?.kind === 'found' ? finding : { kind: 'unclear', title };
}

/** One test that finds the `if` is enough. It survives only if each test has passed without it. */
export function verdictOf(findings: readonly Finding[]): Finding['kind'] {
  const kinds = findings.map(({ kind }) => kind);
  if (kinds.includes('found')) return 'found';
  return kinds.includes('unclear') ? 'unclear' : 'survived';
}
