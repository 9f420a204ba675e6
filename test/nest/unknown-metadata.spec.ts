// What the boot reports if a version of Nest has renamed the metadata that the library reads.

import { Controller, Injectable, Logger, Post, type Type } from '@nestjs/common';
import { Cron, Interval, ScheduleModule, Timeout } from '@nestjs/schedule';
import { Test } from '@nestjs/testing';
import { DistributedLockModule, Idempotent, Locked } from 'nestjs-distributed-lock';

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

@Controller()
class Orders {
  @Post()
  @Idempotent({ caller: 'anybody' })
  async place() {}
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

async function errorsOfBoot(scheduler = ScheduleModule.forRoot(), controllers: Type[] = []) {
  const module = await Test.createTestingModule({
    imports: [DistributedLockModule.forRoot({ store: 'memory:' }), scheduler],
    providers: [Jobs],
    controllers,
  }).compile();
  await module.init();
  await module.close();
  return errors.mock.calls.map(([text]) => String(text));
}

let errors: jest.SpyInstance;
beforeEach(() => void (errors = jest.spyOn(Logger.prototype, 'error').mockImplementation()));

describe('the boot', () => {
  it('logs no error with the installed Nest', async () => {
    expect(await errorsOfBoot(undefined, [Orders])).toEqual([]);
  });

  it.each([
    ['__interceptors__', /@UseInterceptors\(\).*uploaded files.*Install version/],
    ['path', /@Post\(\).*run twice/],
    ['__routeArguments__', /@Body\(\).*wrong arguments/],
  ])('fails with an idempotent route if Nest has renamed %s', async (renamed, message) => {
    const define = Reflect.defineMetadata as (...args: unknown[]) => void;
    jest
      .spyOn(Reflect, 'defineMetadata')
      .mockImplementation((key, ...rest: unknown[]) => define(key === renamed ? 'renamed' : key, ...rest));
    expect(await errorsOfBoot()).toEqual([]);
    await expect(errorsOfBoot(undefined, [Orders])).rejects.toThrow(message);
  });

  it.each([
    ['SCHEDULE_CRON_OPTIONS', 'getCronMetadata', 'yearly'],
    ['SCHEDULE_INTERVAL_OPTIONS', 'getIntervalMetadata', 'daily'],
  ] as const)('fails, and names the job, if the scheduler has renamed %s', async (renamed, getter, job) => {
    const stored: unknown = Reflect.getMetadata(renamed, Jobs.prototype[job]);
    jest.spyOn(accessorClass().prototype, getter).mockReturnValue(stored);
    Reflect.deleteMetadata(renamed, Jobs.prototype[job]);
    const booting = errorsOfBoot().finally(() =>
      Reflect.defineMetadata(renamed, stored, Jobs.prototype[job]),
    );
    await expect(booting).rejects.toMatchObject({
      code: 'LOCK_CONFIG_INVALID',
      message: expect.stringContaining(`stores the schedule of Jobs.${job} in an unknown way`),
    });
  });

  it('logs an error and fails if the scheduler finds its jobs in an unknown way', async () => {
    const scheduler = ScheduleModule.forRoot();
    const providers = scheduler.providers?.filter(
      (provider) => !('name' in provider && provider.name === 'ScheduleExplorer'),
    );
    await expect(errorsOfBoot({ ...scheduler, providers })).rejects.toThrow(
      'Jobs.yearly is scheduled, but will not run once per tick',
    );
    expect(warningsIn(errors, 'PACKAGE_UNSUPPORTED')).toHaveLength(1);
  });
});
