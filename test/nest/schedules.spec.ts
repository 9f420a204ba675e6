import { Injectable, Logger } from '@nestjs/common';
import { Cron, CronExpression, Interval, ScheduleModule, SchedulerRegistry } from '@nestjs/schedule';
import { Test } from '@nestjs/testing';
import { Locked, LockService } from 'nestjs-distributed-lock';
import { LockTesting } from 'nestjs-distributed-lock/testing';

/** A third-party decorator, such as `@SentryCron()`. */
function Monitored(handsOnArguments = true): MethodDecorator {
  return (_target, _name, descriptor) => {
    const { value: original } = descriptor as { value?: (...args: unknown[]) => unknown };
    const monitored = function (this: unknown, ...args: unknown[]): unknown {
      return original?.apply(this, handsOnArguments ? args : []);
    };
    descriptor.value = monitored as never;
  };
}

@Injectable()
class Jobs {
  /** For each method, the lock keys that this process held during each of its runs. */
  readonly seen: Record<string, string[][]> = {};
  /** The planned time of each run of `stalled()`. Undefined for a run that counts as a direct call. */
  readonly plannedTimes: (number | undefined)[] = [];

  constructor(private readonly locks: LockService) {}

  @Cron(CronExpression.EVERY_SECOND, { name: 'above' })
  @Locked('above')
  async above(): Promise<void> {
    return this.#note('above');
  }

  @Locked('below')
  @Cron(CronExpression.EVERY_SECOND, { timeZone: 'Asia/Kathmandu' })
  async below(): Promise<void> {
    return this.#note('below');
  }

  @Cron(CronExpression.EVERY_SECOND, { utcOffset: -210 })
  @Monitored()
  @Locked('beneath')
  async beneath(): Promise<void> {
    return this.#note('beneath');
  }

  @Interval(300)
  @Locked('interval')
  async interval(): Promise<void> {
    return this.#note('interval');
  }

  @Cron(CronExpression.EVERY_SECOND)
  @Monitored(false)
  @Locked('dropped')
  async dropped(): Promise<void> {
    return this.#note('dropped');
  }

  @Cron(CronExpression.EVERY_SECOND, { name: 'stalled' })
  @Locked('stalled')
  async stalled(plannedAt: Date): Promise<void> {
    this.plannedTimes.push(plannedAt?.getTime());
    return this.#note('stalled');
  }

  /**
   * Scheduled for 29 February, so that no tick is due during the test. The test calls this method directly, and the
   * locks of a real tick would make that call look like a scheduled run.
   */
  @Cron('0 0 29 2 *', { name: 'by hand' })
  @Locked('by hand')
  async byHand(): Promise<void> {
    return this.#note('by hand');
  }

  locksOf(job: string): string[] {
    return this.locks.overview().held.flatMap(({ key }) => (key.startsWith(job) ? [key] : []));
  }

  async #note(job: string): Promise<void> {
    (this.seen[job] ??= []).push(this.locksOf(job).sort());
    return Promise.resolve();
  }
}

describe('a scheduled method with @Locked', () => {
  const errors = jest.spyOn(Logger.prototype, 'error').mockImplementation(() => undefined);
  let jobs: Jobs;
  let registry: SchedulerRegistry;
  let close: () => Promise<void>;

  beforeAll(async () => {
    // On the real clock, a stall of the machine skips ticks, which are then logged as missed.
    jest.useFakeTimers({
      now: new Date('2026-03-01T06:00:00.500Z'),
      doNotFake: ['nextTick', 'queueMicrotask'],
    });
    const module = await Test.createTestingModule({
      imports: [LockTesting.module(), ScheduleModule.forRoot()],
      providers: [Jobs],
    }).compile();
    await module.init();
    jobs = module.get(Jobs);
    registry = module.get(SchedulerRegistry);
    close = () => module.close();
    await jest.advanceTimersByTimeAsync(2_000);
  });

  afterAll(async () => {
    await Promise.all([close(), jest.advanceTimersByTimeAsync(1_000)]);
    jest.useRealTimers();
    errors.mockRestore();
  });

  it('runs for the time of its tick, in both orders of the decorators and beneath those of others', () => {
    const tickOf = (job: string): RegExp => new RegExp(`^${job} \\(.+\\) @ \\d{4}-.*:\\d\\d\\.\\d00Z$`);
    for (const job of ['above', 'below', 'beneath', 'interval'])
      expect(jobs.seen[job]?.[0]).toEqual([job, expect.stringMatching(tickOf(job))]);
  });

  it('always runs when it is called by hand, also through its job', async () => {
    const byHand = (): number => (jobs.seen['by hand'] ?? []).filter((held) => held.length === 1).length;
    await jobs.byHand();
    await jobs.byHand();
    expect(byHand()).toBe(2);
    await registry.getCronJob('by hand').fireOnTick();
    await jest.advanceTimersByTimeAsync(100);
    expect(byHand()).toBe(3);
  });

  it('runs a tick once if `cron` fires twice for it, after a stall', async () => {
    const missed = jest.spyOn(console, 'warn').mockImplementation(() => undefined);
    const job = registry.getCronJob('stalled');
    const getTimeout = job.cronTime.getTimeout.bind(job.cronTime);
    const before = job.lastDate();
    // Simulate a stall just after the timer has fired: the next tick passes while `cron` computes its timeout, so the
    // timeout is negative.
    const stall = jest.spyOn(job.cronTime, 'getTimeout').mockImplementation(() => {
      if (job.lastDate() === before) return getTimeout();
      stall.mockRestore();
      return -5;
    });
    await jest.advanceTimersByTimeAsync(1_000);
    expect(missed).toHaveBeenCalledWith(expect.stringMatching(/"stalled".*Executing immediately/));
    missed.mockRestore();
    const runs = jobs.seen['stalled']?.length ?? 0;
    await jest.advanceTimersByTimeAsync(1_000);
    expect(jobs.seen['stalled']).toHaveLength(runs + 1);
    expect(jobs.plannedTimes).toEqual([...new Set(jobs.plannedTimes)].filter((time) => time !== undefined));
  });

  it('says so if another decorator keeps it from knowing that a schedule has called it', () => {
    expect(errors).toHaveBeenCalledWith(
      expect.stringMatching(/Jobs\.dropped .*every process runs.*original\.apply\(this, args\)/),
    );
    expect(errors.mock.calls.filter(([text]) => !/Jobs\.dropped/.test(String(text)))).toEqual([]);
  });
});
