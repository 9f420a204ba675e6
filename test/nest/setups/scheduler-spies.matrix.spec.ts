import { Injectable } from '@nestjs/common';
import { Cron, ScheduleModule, SchedulerRegistry } from '@nestjs/schedule';
import { Test } from '@nestjs/testing';
import { Locked } from 'nestjs-distributed-lock';
import { LockTesting } from 'nestjs-distributed-lock/testing';

import { Opened } from '../../support/opened.js';

const opened = new Opened();
afterEach(() => jest.restoreAllMocks());

@Injectable()
class Reports {
  @Cron('0 0 1 1 *')
  @Locked('report')
  async send() {
    return 'sent';
  }
}

it.each(['instance', 'prototype'])('keeps a spy on addCronJob() of the %s', async (place) => {
  const imports = [LockTesting.module(), ScheduleModule.forRoot()];
  const app = await Test.createTestingModule({ imports, providers: [Reports] }).compile();
  opened.atEnd(() => app.close());
  const registry = app.get(SchedulerRegistry);
  const spy = jest.spyOn(place === 'instance' ? registry : SchedulerRegistry.prototype, 'addCronJob');
  await app.init();
  expect(Reflect.get(registry, 'addCronJob')).toBe(spy);
  expect(spy).toHaveBeenCalledTimes(1);
});
