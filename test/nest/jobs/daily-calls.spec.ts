// Idempotent calls whose record outlasts the tick that has made it.
import { Cron, Interval } from '@nestjs/schedule';
import { Idempotent, Locked, type IdempotentOptions } from 'nestjs-distributed-lock';

import { advance, cluster, DAILY, DAY, HOUR, MINUTE, sleep, useJobCluster } from './job-cluster.js';

let charges: string[];
let errors: unknown[];

useJobCluster();
beforeEach(() => {
  [charges, errors] = [[], []];
});

function billing(options: IdempotentOptions = {}, time = DAILY, name = 'billing') {
  class Billing {
    @Cron(time, { timeZone: 'UTC' })
    @Locked(name)
    async run() {
      for (const customer of ['ann', 'ann']) await this.charge(customer).catch((error) => errors.push(error));
    }

    /** It takes a while, so its record still exists at the next day's tick. */
    @Idempotent('fee:<customer>', options)
    async charge(customer: string) {
      charges.push(customer);
      await sleep(5_000);
    }
  }
  return Billing;
}

describe('a call in a daily job', () => {
  const rejection = {
    code: 'LOCK_CONFIG_INVALID',
    message: expect.stringMatching(/perTick: true.*retentionMs/),
  };

  async function twoDays(...types: [first: ReturnType<typeof billing>, second?: ReturnType<typeof billing>]) {
    await cluster.boot(types[0]);
    await advance(5 * MINUTE);
    await cluster.restartAt('03-02T04:59', types[1] ?? types[0]);
    await advance(HOUR + 5 * MINUTE);
  }

  it("is rejected if it meets the record of yesterday's tick", async () => {
    await twoDays(billing());
    expect({ charges, errors }).toMatchObject({ charges: ['ann'], errors: [rejection, rejection] });
  });

  it('is also rejected after the time of its job has changed', async () => {
    await twoDays(billing(), billing({}, '0 5 * * *'));
    expect({ charges, errors }).toMatchObject({ charges: ['ann'], errors: [rejection, rejection] });
  });

  it.each([
    ['runs each day with perTick', { perTick: true }, ['ann', 'ann']],
    ['is replayed with its own retentionMs', { retentionMs: 7 * DAY }, ['ann']],
  ] as const)('%s', async (_, options, expected) => {
    await twoDays(billing(options));
    expect({ charges, errors }).toEqual({ charges: expected, errors: [] });
  });

  it("replays the record of another job's tick", async () => {
    await twoDays(billing(), billing({}, DAILY, 'sweep'));
    expect({ charges, errors }).toEqual({ charges: ['ann'], errors: [] });
  });

  it('replays the record of a call outside the job', async () => {
    const type = billing();
    const call = (await cluster.boot(type)).get(type).charge('ann');
    await advance(5 * MINUTE);
    await call;
    expect({ charges, errors }).toEqual({ charges: ['ann'], errors: [] });
  });
});

it('a call in a job that runs twice a day replays the record of an earlier tick', async () => {
  await cluster.boot(billing({}, '0 6,18 * * *'));
  await advance(5 * MINUTE);
  await cluster.restartAt('03-02T05:59', billing({}, '0 6,18 * * *'));
  await advance(MINUTE + 10_000);
  expect({ charges, errors }).toEqual({ charges: ['ann'], errors: [] });
});

describe('a scheduled method with @Idempotent and no @Locked', () => {
  function job(schedule: MethodDecorator, decorator: unknown) {
    const once = decorator as MethodDecorator;
    class Reports {
      @schedule
      @once
      async write() {
        charges.push('report');
      }
    }
    return Reports;
  }

  it.each([
    ['a daily @Cron', () => job(Cron(DAILY), Idempotent())],
    ['a @Cron on working days', () => job(Cron('0 6 * * 1-5'), Idempotent())],
    ['an @Interval', () => job(Interval(MINUTE), Idempotent())],
    ['a business key', () => job(Cron(DAILY), Idempotent('report:all'))],
  ])('fails the boot with %s', async (_, type) => {
    await expect(cluster.boot(type())).rejects.toMatchObject({
      code: 'LOCK_CONFIG_INVALID',
      message: expect.stringMatching(/Reports.write is scheduled.*@Locked.*retentionMs/),
    });
  });

  it.each([
    ['@Locked instead', () => job(Cron('* * * * *'), Locked('report')), 3],
    ['retentionMs', () => job(Cron('* * * * *'), Idempotent({ retentionMs: HOUR })), 1],
    [
      'a key that varies',
      () =>
        job(
          Cron('* * * * *'),
          Idempotent(() => `report:${Date.now()}`),
        ),
      3,
    ],
    ['ticks that outlast its record', () => job(Cron('0 6 1 * *', { timeZone: 'UTC' }), Idempotent()), 1],
    ['two ticks a week', () => job(Cron('0 6 * * 1,4', { timeZone: 'UTC' }), Idempotent()), 0],
    ['a single date', () => job(Cron(new Date(Date.now() + MINUTE)), Idempotent()), 1],
  ])('runs with %s', async (_, type, runs) => {
    await cluster.boot(type());
    await advance(3 * MINUTE);
    expect(charges).toHaveLength(runs);
  });
});
