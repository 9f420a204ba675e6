import { join } from 'node:path';
import { runInNewContext } from 'node:vm';

import { LIBRARY } from '../../branch-coverage/instrument.cjs';
import { ACCEPTED_SHORTCUTS } from './accepted-shortcuts.js';
import { Runner } from './runner.js';
import { type Finding, type Run, searchSpec, verdictOf } from './search.js';
import { placesOf } from './shortcut-places.js';
import { withSwitches } from './switches.cjs';

const FILE = 'idempotency/steps/example.ts';

describe('the switch of an `if`', () => {
  it.each([
    ['', 'taken'],
    [`${FILE}:2:1`, 'skipped'],
  ])('works beside a local named process, with DISABLED_IF="%s"', (disabled, result) => {
    const source = `((process) => {\nif (process.id === 1) return 'taken';\nreturn 'skipped'; })({ id: 1 })`;

    const code = withSwitches(source, join(LIBRARY, FILE));

    expect(runInNewContext(code, { process: { env: { DISABLED_IF: disabled } } })).toBe(result);
  });
});

describe('the search for a failing test', () => {
  type Passes = (isDisabled: boolean) => boolean;

  const passes: Passes = () => true;
  const alwaysFails: Passes = () => false;
  const needsTheIf: Passes = (isDisabled) => !isDisabled;
  const failsOnce = (): Passes => {
    let runs = 0;
    return () => (runs += 1) > 1;
  };

  function searchIn(spec: Record<string, Passes>): Promise<Finding> {
    const run: Run = ({ tests }, disabled) => {
      const failed = tests.find(({ title }) => !spec[title](disabled !== undefined));
      return Promise.resolve({ hasPassed: !failed, failedTitle: failed?.title });
    };
    const tests = Object.keys(spec).map((title) => ({ title, ms: 1 }));
    return searchSpec(run, { spec: 'example.spec.ts', suite: 'short', tests }, `${FILE}:1:1`);
  }

  it('finds a test that fails only without the `if`', async () => {
    expect(await searchIn({ passes, needsTheIf })).toEqual({ kind: 'found', title: 'needsTheIf' });
  });

  it('reports a survivor if all tests pass', async () => {
    expect(await searchIn({ passes })).toEqual({ kind: 'survived' });
  });

  it('cannot tell if a test also fails with the `if`', async () => {
    expect(await searchIn({ alwaysFails, passes })).toEqual({ kind: 'unclear', title: 'alwaysFails' });
  });

  it('cannot tell if a test fails only once', async () => {
    expect(await searchIn({ flaky: failsOnce() })).toEqual({ kind: 'unclear', title: 'flaky' });
  });

  it('tries the tests after one that always fails', async () => {
    expect(await searchIn({ alwaysFails, needsTheIf })).toEqual({ kind: 'found', title: 'needsTheIf' });
  });

  it('reports a survivor only if no spec was unclear', () => {
    const unclear = { kind: 'unclear', title: 'a' } as const;

    expect(verdictOf([{ kind: 'survived' }, unclear])).toBe('unclear');
    expect(verdictOf([unclear, { kind: 'found', title: 'b' }])).toBe('found');
    expect(verdictOf([{ kind: 'survived' }])).toBe('survived');
  });
});

describe('the runner', () => {
  let runner: Runner;
  const run = (spec: string) => runner.run({ spec, suite: 'short', tests: [] });

  beforeEach(() => void (runner = new Runner(join(__dirname, 'crashing-worker.cjs'))));
  afterEach(() => runner.close());

  it('repeats a run that the work of an earlier spec has crashed', async () => {
    await run('crashes the next run');

    expect(await run('passes')).toMatchObject({ hasPassed: true });
  });

  it('reports a failure if the spec also crashes a new process', async () => {
    await run('passes');

    expect(await run('crashes')).toEqual({ hasPassed: false });
  });
});

describe('an accepted shortcut', () => {
  const shortcuts = { [FILE]: { 'if (cached) return': 'It saves CPU time.' } };

  it('follows its `if` to another line', () => {
    expect(placesOf(shortcuts, () => '\n\nif (cached)\n  return cached;')).toEqual([`${FILE}:3:1`]);
  });

  it('tells equal `if`s apart by the code after them', () => {
    const second = { [FILE]: { 'if (cached) return; b()': 'It saves CPU time.' } };

    expect(placesOf(second, () => 'if (cached) return;\na();\nif (cached) return;\nb();')).toEqual([
      `${FILE}:3:1`,
    ]);
  });

  it.each([
    ['if (other) return;', 'matches 0 `if`s'],
    ['if (cached) return 1; if (cached) return 2;', 'matches 2 `if`s'],
  ])('is an error in the source "%s"', (source, message) => {
    expect(() => placesOf(shortcuts, () => source)).toThrow(message);
  });

  it('of the list matches one `if` of the library', () => {
    const entries = Object.values(ACCEPTED_SHORTCUTS).flatMap((reasons) => Object.keys(reasons));

    expect(new Set(placesOf(ACCEPTED_SHORTCUTS)).size).toBe(entries.length);
  });
});
