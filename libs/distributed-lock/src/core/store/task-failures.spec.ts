import { warningsIn } from '../../../test/spied-warnings.js';
import { ManualClock } from '../../../test/lock-bench.js';
import { ShuttingDownError } from '../errors/errors.js';
import { TaskFailures } from './task-failures.js';

function start({ isFrequent = false, isStopping = false } = {}) {
  const clock = new ManualClock();
  const spy = jest.spyOn(process, 'emitWarning').mockImplementation(() => undefined);
  const failures = new TaskFailures({ name: 'purge', clock, isFrequent, isStopping: () => isStopping });
  const warnings = () => warningsIn(spy, 'BACKGROUND_TASK_FAILED');
  /** Returns the number of warnings so far. */
  const failAfter = async (delayMs: number): Promise<number> => {
    await clock.advance(delayMs);
    failures.noteFailure(new Error('outer', { cause: new Error('disk full') }));
    return warnings().length;
  };
  return { failures, warnings, failAfter };
}

describe('TaskFailures', () => {
  afterEach(() => jest.restoreAllMocks());

  it('names the task and the root cause at once, and again after an hour', async () => {
    const { failAfter, warnings } = start();
    expect([await failAfter(0), await failAfter(3_599_999), await failAfter(1)]).toEqual([1, 1, 2]);
    expect(warnings()[0]).toContain('The purge has failed: disk full.');
  });

  it('reports a frequent task only after 15 seconds without a success', async () => {
    const { failures, failAfter } = start({ isFrequent: true });
    await failAfter(0);
    failures.noteSuccess();
    expect([await failAfter(60_000), await failAfter(14_999), await failAfter(1)]).toEqual([0, 0, 1]);
  });

  it('is silent during a shutdown', async () => {
    expect(await start({ isStopping: true }).failAfter(0)).toBe(0);
  });

  it('is silent if a service that the task needs has shut down first', () => {
    const { failures, warnings } = start();
    failures.noteFailure(new ShuttingDownError('The locks have closed.'));
    expect(warnings()).toEqual([]);
  });
});
