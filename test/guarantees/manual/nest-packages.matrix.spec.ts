// Runs the test of docs/start/nest-packages.md, and the variants that the manual warns of.

import { stepsOf } from '../../architecture/document-code.js';
import { loaderOf } from '../../architecture/document-programs.js';

const [BLOCK] = stepsOf('docs/start/nest-packages.md').flat();
const ADVANCE = 'await vi.advanceTimersByTimeAsync(120_000);';

/** Runs the page's test after these replacements, and returns the value that it checks. */
async function runsAfter(...edits: [string | RegExp, string][]): Promise<unknown> {
  let runs: unknown;
  let run!: () => Promise<void>;
  const code = edits.reduce((text, [from, to]) => text.replace(from, to), BLOCK!.code);
  const globals = {
    vi: jest,
    afterEach: () => undefined,
    it: (_name: string, body: typeof run) => (run = body),
    expect: (actual: unknown) => ({ toEqual: () => (runs = actual) }),
  };
  loaderOf([{ name: BLOCK!.name, code }], globals)(BLOCK!.name);
  await run();
  return runs;
}

describe('the test of a job on three replicas', () => {
  loaderOf([BLOCK!], { vi: jest, afterEach, it, expect })(BLOCK!.name);

  it('counts three runs without @Locked', async () => {
    expect(await runsAfter([/@Locked.*/, ''])).toHaveLength(3);
  });

  it('counts three runs with fireOnTick()', async () => {
    const fire = `for (const replica of replicas)
      await replica.get(SchedulerRegistry).getCronJobs().values().next().value.fireOnTick();
      await vi.advanceTimersByTimeAsync(1_000);`;
    expect(await runsAfter(['{ Cron,', '{ Cron, SchedulerRegistry,'], [ADVANCE, fire])).toHaveLength(3);
  });

  it('counts three runs with LockTesting.module()', async () => {
    const runs = await runsAfter(
      ['const runs', "import { LockTesting } from 'nestjs-distributed-lock/testing'; const runs"],
      [/DistributedLockModule\.forRoot.*/, 'LockTesting.module(),'],
    );
    expect(runs).toHaveLength(3);
  });

  describe('with @Timeout in place of @Cron', () => {
    const timeout: [RegExp, string][] = [
      [/\{ Cron,/, '{ Timeout,'],
      [/@Cron.*/, '@Timeout(30_000)'],
    ];

    it('counts three runs', async () => {
      expect(await runsAfter(...timeout)).toHaveLength(3);
    });

    it('counts one run with @Idempotent in place of @Locked', async () => {
      const runs = await runsAfter(
        ...timeout,
        [/\bLocked,/, 'Idempotent, memoryIdempotencyStore,'],
        [/@Locked.*/, "@Idempotent('announce:release-7')"],
        ['const replicas', 'const records = memoryIdempotencyStore(); const replicas'],
        ['namespace:', 'idempotency: { store: () => records }, namespace:'],
      );
      expect(runs).toHaveLength(1);
    });
  });
});
