import { Logger } from '@nestjs/common';
import { CronJob } from 'cron';
import { LockService } from 'nestjs-distributed-lock';

import {
  advance,
  cluster,
  DAILY,
  fail,
  HOUR,
  lastState,
  MINUTE,
  report,
  settled,
  sleep,
  TICK,
  until,
  useJobCluster,
  type JobReplica,
} from './job-cluster.js';

useJobCluster();

/** The scheduler logs the error of a decorated job too. */
function ownErrors() {
  const { calls, contexts } = jest.mocked(Logger.prototype.error).mock;
  return calls.filter((_, index) => (contexts[index] as { context?: string }).context !== 'Scheduler');
}

describe.each(['decorated', 'dynamic'])('a %s job', (kind) => {
  async function boot(work: () => unknown, { name = 'worker', maxHoldMs = HOUR } = {}) {
    const lock = { maxHoldMs, onCrash: 'rerun' } as const;
    if (kind === 'decorated') return cluster.boot(report(DAILY, { work, lock }), { name });
    const app = await cluster.boot([], { name });
    const onTick = app.jobs.oncePerTick('report', work, lock);
    app.scheduler.addCronJob('report', new CronJob(DAILY, onTick, null, true, 'UTC'));
    return app;
  }

  it.each([
    ['throws', fail],
    ['exceeds maxHoldMs', () => sleep(HOUR)],
  ])('that %s logs one error of ours', async (_, work) => {
    await boot(work, { maxHoldMs: MINUTE });
    await advance(3 * MINUTE);
    expect(ownErrors().map(([text]) => text)).toEqual([expect.stringContaining('[RUN_FAILED]')]);
  });

  it('gives advice that works if runNow() of a succeeded tick fails', async () => {
    const work = jest.fn();
    const { jobs } = await boot(work);
    const runNow = () => settled(jobs.runNow('report', { confirmed: true }));
    await advance(MINUTE);
    work.mockImplementationOnce(fail);
    await expect(runNow()).rejects.toThrow('no paper');
    await expect(settled(jobs.repeat('report', TICK))).rejects.toThrow('has succeeded');
    expect(cluster.logged('RUN_FAILED')).toEqual([expect.stringMatching(/stays done.+runNow\(\)/)]);
    await runNow();
    expect(work).toHaveBeenCalledTimes(3);
  });

  it('logs the stack of its error once', async () => {
    await boot(fail);
    await advance(MINUTE);
    const logged = jest.mocked(Logger.prototype.error).mock.calls.flat();
    expect(logged.filter((one) => String(one?.stack ?? one).includes('job-cluster.ts'))).toHaveLength(1);
  });

  it.each([
    ['with', {}, 'first has left no result'],
    ['without', { readNote: undefined }, 'An earlier attempt has left no result'],
  ])('logs its takeover on a store %s a history', async (_, board, text) => {
    Object.assign(cluster.store.board!, board);
    const first = await boot(() => sleep(HOUR), { name: 'first' });
    await until('03-01T06:00:01');
    await cluster.stop([first]);
    cluster.log.length = 0;
    await boot(() => undefined);
    await advance(MINUTE);
    expect(cluster.logged('RUN_INTERRUPTED')).toEqual([expect.stringContaining(text)]);
  });

  async function deployDuring(onError: (error: unknown) => unknown) {
    const old: JobReplica = await boot(() =>
      sleep(3_000)
        .then(() => old.get(LockService).shutdownSignal.throwIfAborted())
        .catch(onError),
    );
    await until('03-01T06:00:01');
    const takeover = jest.fn();
    const app = await boot(takeover);
    await cluster.stop([old]);
    await advance(MINUTE);
    return { app, takeover };
  }

  it('that catches the error of a shutdown fails, is not taken over, and can be repeated', async () => {
    const { app, takeover } = await deployDuring(() => undefined);
    expect([await lastState(app), takeover.mock.calls.length]).toEqual(['failed', 0]);
    expect([cluster.logged('JOB_SHUTDOWN_CAUGHT').length, ownErrors().length]).toEqual([1, 1]);
    await settled(app.jobs.repeat('report', TICK));
    expect(await lastState(app)).toBe('done');
  });

  it('that collects the error of a shutdown fails, and is told why nobody takes over', async () => {
    const { app, takeover } = await deployDuring((error) => Promise.reject(new AggregateError([error])));
    expect([await lastState(app), takeover.mock.calls.length]).toEqual(['failed', 0]);
    expect([cluster.logged('JOB_SHUTDOWN_CAUGHT').length, ownErrors().length]).toEqual([1, 1]);
  });

  it('that rethrows the error of a shutdown is taken over', async () => {
    const { app, takeover } = await deployDuring((error) => {
      throw error;
    });
    expect([await lastState(app), takeover.mock.calls.length]).toEqual(['done', 1]);
    expect(cluster.logged('JOB_SHUTDOWN_CAUGHT')).toEqual([]);
  });
});
