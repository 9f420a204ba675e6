import { Cron } from '@nestjs/schedule';
import * as fc from 'fast-check';
import {
  CurrentAttempt,
  IdempotencyService,
  Idempotent,
  Locked,
  type Attempt,
} from 'nestjs-distributed-lock';

import { SEED } from '../../support/seed.js';
import {
  advance,
  cluster,
  DAY,
  fail,
  HOUR,
  lastState,
  MINUTE,
  MONTHLY,
  settled,
  sleep,
  TICK,
  useJobCluster,
  type JobReplica,
} from './job-cluster.js';

const CUSTOMERS = ['a', 'b', 'c'];
let bills: string[];
/** What happens before a customer is billed. */
let faults: Record<string, () => Promise<unknown>>;

function billing({ retentionMs = DAY, catches = false } = {}) {
  class Billing {
    @Cron(MONTHLY, { timeZone: 'UTC' })
    @Locked('billing')
    async run() {
      for (const id of CUSTOMERS) await (catches ? this.bill(id).catch(() => undefined) : this.bill(id));
    }

    @Idempotent('bill:<id>', { perTick: true, retentionMs })
    async bill(id: string) {
      await faults[id]?.();
      bills.push(id);
    }
  }
  return Billing;
}
const repeat = ({ jobs }: JobReplica, confirmed = false) =>
  settled(jobs.repeat('billing', TICK, { confirmed }));

async function failHalfway(replicas = 1) {
  for (let i = 0; i < replicas; i += 1) await cluster.boot(billing());
  await advance(20_000);
  faults = {};
}

useJobCluster();
beforeEach(() => {
  [bills, faults] = [[], { b: fail }];
});

describe('a billing that has failed halfway', () => {
  it.each([
    ['two days later', '03-03T09:00', DAY],
    ['a month later', '03-31T09:00', DAY],
    ['after retentionMs was raised', '03-03T09:00', 10 * DAY],
  ])('is repeated %s, and bills each customer once', async (_, time, retentionMs) => {
    await failHalfway(3);
    await repeat(await cluster.restartAt(time, billing({ retentionMs })));
    expect(bills).toEqual(CUSTOMERS);
  });

  it('needs no confirmation after a repeat that has failed too', async () => {
    await failHalfway();
    faults = { c: fail };
    await expect(repeat(await cluster.restartAt('03-03T09:00', billing()))).rejects.toThrow('no paper');
    faults = {};
    await repeat(await cluster.restartAt('03-06T09:00', billing()));
    expect(bills).toEqual(CUSTOMERS);
  });

  it('needs a confirmation for a call without a record, after a repeat that was cut off', async () => {
    await failHalfway();
    faults = { b: () => sleep(HOUR).then(fail) };
    void (await cluster.restartAt('03-03T09:00', billing())).jobs
      .repeat('billing', TICK)
      .catch(() => undefined);
    await advance(1_000);
    faults = {};
    await expect(repeat(await cluster.restartAt('03-06T09:00', billing()))).rejects.toThrow(
      'confirmed: true',
    );
  });

  it.each([false, true])(
    'needs a confirmation if another release may have run it (catches errors: %s)',
    async (catches) => {
      await advance(9_000);
      await cluster.mark(`billing (${MONTHLY})`, 'due');
      await failHalfway();
      const app = await cluster.restartAt('03-03T09:00', billing({ catches }));
      await expect(repeat(app)).rejects.toThrow(/would run a second time.*confirmed: true/);
      // The record of b proves that it has not completed. Only c has none.
      expect([bills, await lastState(app)]).toEqual([['a', 'b'], 'failed']);
      expect((await app.jobs.history('billing')).runs).toMatchObject([
        { result: 'rejected' },
        { error: 'Error: no paper' },
      ]);
      await repeat(app, true);
      expect([bills, await lastState(app)]).toEqual([CUSTOMERS, 'done']);
    },
  );

  it('is rejected despite a confirmation once its records have expired', async () => {
    faults = { b: () => sleep(5 * MINUTE).then(fail) };
    await failHalfway();
    await advance(6 * MINUTE);
    const app = await cluster.restartAt('04-08T06:02', billing());
    await expect(repeat(app, true)).rejects.toThrow('mark the tick as handled');
    expect(bills).toEqual(['a']);
  });

  it('keeps the record that an operator has resolved', async () => {
    faults = { b: () => Promise.reject(Object.assign(new Error('timeout'), { outcome: 'unknown' })) };
    await failHalfway();
    const app = await cluster.restartAt('03-01T09:00', billing());
    expect(await app.get(IdempotencyService).resolve(`bill:b@${TICK.toISOString()}`, undefined)).toBe(
      'resolved',
    );
    await repeat(await cluster.restartAt('03-25T09:00', billing()), true);
    expect(bills).toEqual(['a', 'c']);
  });

  it('says how to finish if the arguments of a completed call have changed', async () => {
    const billingOfRows = (options: { fingerprint?: false } = {}) => {
      class Billing {
        @Cron(MONTHLY, { timeZone: 'UTC' })
        @Locked('billing')
        async run() {
          for (const id of CUSTOMERS) await this.bill({ id, isBilled: bills.includes(id) });
        }

        @Idempotent('bill:<customer.id>', { perTick: true, ...options })
        async bill(customer: { id: string; isBilled: boolean }) {
          await faults[customer.id]?.();
          bills.push(customer.id);
        }
      }
      return Billing;
    };
    await cluster.boot(billingOfRows());
    await advance(20_000);
    faults = {};
    await expect(repeat(await cluster.restartAt('03-03T09:00', billingOfRows()))).rejects.toThrow(
      /do not change the key.*fingerprint: false/,
    );
    await repeat(await cluster.restartAt('03-03T10:00', billingOfRows({ fingerprint: false })), true);
    expect(bills).toEqual(CUSTOMERS);
  });

  it.each(['repeated', 'marked as handled'])(
    'has its unfinished call completed once, by a recovery, if it is %s',
    async (repair) => {
      class Billing {
        @Cron(MONTHLY, { timeZone: 'UTC' })
        @Locked('billing')
        async run() {
          for (const id of CUSTOMERS) await this.bill(id);
        }

        @Idempotent('bill:<id>', { perTick: true, recover: true })
        async bill(id: string, @CurrentAttempt() attempt?: Attempt) {
          const charge = async () => (await faults[id]?.(), bills.push(id));
          await attempt!.step('charge', { id }, charge, { onUnknown: 'rerun', keyTtlMs: DAY });
        }
      }
      await cluster.boot(Billing);
      await advance(20_000);
      faults = {};
      const { jobs } = await cluster.restartAt('03-01T06:05', Billing, { script: true });
      if (repair !== 'repeated') await settled(jobs.markHandled('billing', TICK));
      await advance(5 * MINUTE);
      expect(bills).toEqual(['a']);
      await cluster.restartAt('03-01T06:15', Billing);
      await advance(5 * MINUTE);
      expect(bills).toEqual(['a', 'b']);
      if (repair !== 'repeated') return;
      await repeat(await cluster.restartAt('03-25T09:00', Billing), true);
      expect(bills).toEqual(CUSTOMERS);
    },
  );
});

it('a monthly tick that found no replica for a weekend is repeated after a confirmation', async () => {
  faults = {};
  await cluster.boot(billing());
  await advance(2_000);
  const app = await cluster.restartAt('03-03T09:00', billing());
  await expect(repeat(app)).rejects.toThrow(/no replica was up.*twice.*confirmed: true/);
  await repeat(app, true);
  await expect(repeat(app, true)).rejects.toThrow('has succeeded');
  await expect(
    app.jobs.repeat('billing', new Date('2026-02-01T06:00Z'), { confirmed: true }),
  ).rejects.toThrow('is not recorded');
  expect(bills).toEqual(CUSTOMERS);
});

const deploy = fc.record({
  afterMs: fc.constantFrom(MINUTE, DAY, 2 * DAY, 7 * DAY),
  retentionMs: fc.constantFrom(1_000, DAY, 90 * DAY),
  failsAt: fc.constantFrom(...CUSTOMERS),
  repeats: fc.integer({ min: 1, max: 2 }),
});
const STORIES = 15;
it.each(Array.from({ length: STORIES }, (_, story) => story))(
  'generated deploys and concurrent repeats bill each customer once, and need no confirmation (%#)',
  async (story) => {
    const stories = fc.array(deploy, { minLength: 1, maxLength: 4 });
    const deploys = (await fc.sample(stories, { seed: SEED, numRuns: STORIES }))[story]!;
    await failHalfway(2);
    for (const [index, { afterMs, retentionMs, failsAt, repeats }] of deploys.entries()) {
      await cluster.stop();
      await advance(afterMs);
      faults = index < deploys.length - 1 ? { [failsAt]: fail } : {};
      for (let i = 0; i < repeats; i += 1) await cluster.boot(billing({ retentionMs }));
      await settled(
        Promise.allSettled([...cluster.replicas].map(({ jobs }) => jobs.repeat('billing', TICK))),
      );
    }
    expect(bills).toEqual(CUSTOMERS);
  },
);
