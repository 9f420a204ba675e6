// The billing job of docs/locks/scheduled-jobs.md, while deploys change its schedule or its key.
import type { Type } from '@nestjs/common';
import { CronTime } from 'cron';

import {
  advance,
  cluster,
  DAILY,
  settled,
  TICK,
  until,
  useJobCluster,
} from '../../../nest/jobs/job-cluster.js';
import { exportsOf } from '../payments/recipe-files.js';

const CUSTOMERS = ['41', '42', '43'];
const versions = new Map<number, Type>();
const ZONES = ['UTC', 'Europe/London', 'Asia/Tokyo', 'America/Los_Angeles'];
const billingsByZone = new Map<string, Type>();
let perTickBilling: Type;
let bills: string[];
let failingCustomer: string | undefined;

const billingAt = (hour: number): Type => versions.get(hour)!;

async function billingWith(edit: (code: string) => string): Promise<Type> {
  const { Billing } = await exportsOf('docs/locks/scheduled-jobs.md', (code) =>
    edit(code).replace(/(async bill\(.*\)) \{\}/, '$1 { this.charge(customerId); }'),
  );
  Billing.prototype.charge = (customerId: string): void => {
    if (customerId === failingCustomer) throw new Error('The bank is down');
    bills.push(customerId);
  };
  return Billing;
}

beforeAll(async () => {
  for (const hour of [4, 6, 8])
    versions.set(hour, await billingWith((code) => code.replace(DAILY, `0 ${hour} * * *`)));
  for (const zone of ZONES)
    billingsByZone.set(
      zone,
      await billingWith((code) => code.replaceAll("'UTC'", `'${zone}'`).replace(DAILY, '0 0 * * *')),
    );
  perTickBilling = await billingWith((code) =>
    code.replace(/@Idempotent\(.*\)/, "@Idempotent('bill:<customerId>', { perTick: true })"),
  );
});
useJobCluster();
beforeEach(() => {
  bills = [];
  failingCustomer = undefined;
});

describe("The manual's billing job", () => {
  it.each([
    { hour: 8, deploy: '03:00', rollback: '09:00' },
    { hour: 8, deploy: '03:00', rollback: '07:00' },
    { hour: 8, deploy: '07:00', rollback: '09:00' },
    { hour: 4, deploy: '03:00', rollback: '05:00' },
    { hour: 4, deploy: '03:00', rollback: '07:00' },
    { hour: 4, deploy: '07:00', rollback: '09:00' },
  ])(
    'bills a day once if it moves to hour $hour at $deploy, and back at $rollback',
    async ({ hour, deploy, rollback }) => {
      await cluster.boot(billingAt(6));
      await until(`03-02T${deploy}`);
      await cluster.restartAt(`03-02T${deploy}:30`, billingAt(hour));
      await until(`03-02T${rollback}`);
      await cluster.restartAt(`03-02T${rollback}:30`, billingAt(6));
      await until('03-02T10:00');
      expect(bills).toEqual([...CUSTOMERS, ...CUSTOMERS]);
    },
  );

  it.each(ZONES)(
    'bills each midnight in %s under its own date, also when the clocks change',
    async (zone) => {
      const Billing = billingsByZone.get(zone)!;
      const billing = (await cluster.boot(Billing)).get(Billing);
      const bill = jest.spyOn(billing, 'bill').mockResolvedValue(undefined);
      const midnight = new CronTime('0 0 * * *', zone);
      const days: (string | null)[] = [];
      for (let time = new Date('2027-03-08'); days.length < 25;) {
        const tick = midnight.getNextDateFrom(time, zone);
        time = tick.toJSDate();
        days.push(tick.toISODate());
        await settled(billing.billAll(time));
      }
      expect(bill.mock.calls).toEqual(days.flatMap((day) => CUSTOMERS.map((id) => [id, day])));
    },
  );

  it('skips a day if it moves to a time that has passed, before its old time', async () => {
    await cluster.boot(billingAt(8));
    await cluster.restartAt('03-01T07:00', billingAt(4));
    await until('03-01T10:00');
    expect(bills).toEqual([]);
  });

  it('bills a day once if replicas have different schedules', async () => {
    for (const hour of [6, 8]) await cluster.boot(billingAt(hour));
    await until('03-01T09:00');
    expect(bills).toEqual(CUSTOMERS);
  });

  describe('when it replaces a job with perTick whose tick has failed', () => {
    beforeEach(async () => {
      failingCustomer = '42';
      await cluster.boot(perTickBilling);
      await advance(20_000);
      failingCustomer = undefined;
    });

    it.each(['03-01T07:00', '03-01T13:00', '03-02T05:59'])(
      'bills each day once if the tick is repeated before a deploy at %s',
      async (time) => {
        const { jobs } = await cluster.boot(perTickBilling);
        await settled(jobs.repeat('billing', TICK));
        await cluster.restartAt(time, billingAt(6));
        await until('03-02T07:00');
        expect(bills).toEqual(['41', '43', '42', ...CUSTOMERS]);
      },
    );

    it('finds no old record if the tick is repeated after the deploy', async () => {
      const { jobs } = await cluster.restartAt('03-01T13:00', billingAt(6));
      await settled(jobs.repeat('billing', TICK));
      expect(bills).toEqual(['41', '43', ...CUSTOMERS]);
    });
  });

  describe('after a failure', () => {
    beforeEach(async () => {
      failingCustomer = '42';
      await cluster.boot(billingAt(6));
      await advance(20_000);
      failingCustomer = undefined;
    });

    it.each(['03-01T13:00', '03-03T13:00', '03-09T05:00'])(
      'bills only the rest in a repeat at %s',
      async (time) => {
        const { jobs } = await cluster.restartAt(time, billingAt(6));
        await settled(jobs.repeat('billing', TICK));
        expect(bills).toEqual(['41', '43', '42']);
      },
    );

    it('cannot be repeated once its records have expired, even if a late repeat has failed', async () => {
      failingCustomer = '42';
      const earlier = await cluster.restartAt('03-08T13:00', billingAt(6));
      await expect(settled(earlier.jobs.repeat('billing', TICK))).rejects.toThrow(AggregateError);

      const { jobs } = await cluster.restartAt('03-10T13:00', billingAt(6));
      await expect(settled(jobs.repeat('billing', TICK, { confirmed: true }))).rejects.toThrow(
        'its markers have expired',
      );
      expect(bills).toEqual(['41', '43']);
    });
  });
});
