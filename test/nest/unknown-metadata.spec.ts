// What the boot reports if a version of Nest has renamed the metadata that the library reads.

import { Injectable, Logger } from '@nestjs/common';
import { Cron, Interval, ScheduleModule, Timeout } from '@nestjs/schedule';
import { Test } from '@nestjs/testing';
import { DistributedLockModule, Locked, memoryStore } from 'nestjs-distributed-lock';

import { warningsIn } from '../../libs/distributed-lock/test/spied-warnings.js';

const DAY_MS = 86_400_000;

@Injectable()
class Jobs {
  @Cron('0 0 1 1 *')
  @Locked('yearly')
  async yearly() {}

  @Interval(DAY_MS)
  @Locked('daily')
  async daily() {}

  @Timeout(DAY_MS)
  @Locked('once')
  async once() {}
}

/** The class with which the scheduler reads its own metadata. The package does not export it. */
function accessorClass() {
  const providers = Reflect.getMetadata('providers', ScheduleModule) as {
    name: string;
    prototype: Record<string, () => unknown>;
  }[];
  return providers.find(({ name }) => name === 'SchedulerMetadataAccessor')!;
}

afterEach(() => jest.restoreAllMocks());

async function errorsOfBoot(scheduler = ScheduleModule.forRoot()) {
  const module = await Test.createTestingModule({
    imports: [DistributedLockModule.forRoot({ store: memoryStore() }), scheduler],
    providers: [Jobs],
  }).compile();
  await module.init();
  await module.close();
  return errors.mock.calls.map(([text]) => String(text));
}

let errors: jest.SpyInstance;
beforeEach(() => void (errors = jest.spyOn(Logger.prototype, 'error').mockImplementation()));

describe('the boot', () => {
  it('logs no error with the installed Nest', async () => {
    expect(await errorsOfBoot()).toEqual([]);
  });

  it.each([
    ['__guards__', /@UseGuards\(\).*another user's response.*Install version/],
    ['__interceptors__', /@UseInterceptors\(\).*uploaded files/],
    ['path', /@Post\(\).*run twice/],
    ['__routeArguments__', /@Body\(\).*wrong arguments/],
  ])('names the lost guarantee if Nest has renamed %s', async (renamed, message) => {
    const define = Reflect.defineMetadata as (...args: unknown[]) => void;
    jest
      .spyOn(Reflect, 'defineMetadata')
      .mockImplementation((key, ...rest: unknown[]) => define(key === renamed ? 'renamed' : key, ...rest));
    expect(await errorsOfBoot()).toEqual([expect.stringMatching(message)]);
    expect(warningsIn(errors, 'NEST_METADATA_UNKNOWN')).toHaveLength(1);
  });

  it.each([
    ['SCHEDULE_CRON_OPTIONS', 'getCronMetadata', 'yearly'],
    ['SCHEDULE_INTERVAL_OPTIONS', 'getIntervalMetadata', 'daily'],
  ] as const)('names the job if the scheduler has renamed %s', async (renamed, getter, job) => {
    const stored: unknown = Reflect.getMetadata(renamed, Jobs.prototype[job]);
    jest.spyOn(accessorClass().prototype, getter).mockReturnValue(stored);
    Reflect.deleteMetadata(renamed, Jobs.prototype[job]);
    const logged = await errorsOfBoot().finally(() =>
      Reflect.defineMetadata(renamed, stored, Jobs.prototype[job]),
    );
    expect(logged).toEqual([expect.stringMatching(`SCHEDULE_UNREADABLE.*Jobs.${job}.*each process runs it`)]);
  });

  it('logs an error if the scheduler finds its jobs in an unknown way', async () => {
    const scheduler = ScheduleModule.forRoot();
    const providers = scheduler.providers?.filter(
      (provider) => !('name' in provider && provider.name === 'ScheduleExplorer'),
    );
    await errorsOfBoot({ ...scheduler, providers });
    expect(warningsIn(errors, 'SCHEDULER_UNKNOWN')).toHaveLength(1);
  });
});
