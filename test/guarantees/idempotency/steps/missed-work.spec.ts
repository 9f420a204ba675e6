import { Injectable } from '@nestjs/common';
import { type Attempt, CurrentAttempt, Idempotent } from 'nestjs-distributed-lock';

import { billingWith, codes, deployment, SWEEP_MS } from './deployment.js';
import { failing, WITH_KEYS } from './provider.js';

describe.each([
  ['an unknown step', ['timeout']],
  ['a done step', []],
] as const)('a recovery that fails before it reaches %s', (_, faults) => {
  async function afterFailedRecoveries(count: number) {
    const { boot, clock, provider } = deployment();
    provider.faults.push(...faults);
    const stage = { read: () => {}, book: failing(1 - faults.length) };
    const { pay, calls } = await boot(
      billingWith(async ({ step }) => {
        stage.read();
        await step('charge', {}, provider.charge, WITH_KEYS).then(stage.book);
      }),
    );
    await pay();
    stage.read = failing(count);
    while (((await calls.unfinished())[0]?.recoveries ?? count) < count) await clock.advance(SWEEP_MS / 10);
    const reasons = (await calls.unfinished()).map(({ reason }) => reason);
    await clock.advance(20 * SWEEP_MS);
    const alarms = codes().filter((code) => code === 'CALL_UNFINISHED').length;
    return { reasons, alarms, left: await calls.unfinished(), charges: provider.charges.length };
  }

  it('raises no alarm once', async () => {
    expect(await afterFailedRecoveries(1)).toEqual({ reasons: [undefined], alarms: 0, left: [], charges: 1 });
  });

  it.each([2, 4])('gives the call a reason after %d times, and the recoveries go on', async (count) => {
    expect(await afterFailedRecoveries(count)).toEqual({
      reasons: ['step-missed'],
      alarms: 1,
      left: [],
      charges: 1,
    });
  });
});

it('a call whose method no replica has gets a reason, and is recovered once the method is back', async () => {
  const { boot, start, clock, provider, booked } = deployment();
  @Injectable()
  class Billing {
    @Idempotent('settlement:<id>', { recover: true })
    async settle(id: string, @CurrentAttempt() attempt?: Attempt) {
      return [id, attempt];
    }
  }
  const old = await boot();
  provider.faults.push('timeout');
  await old.pay();
  await old.app.close();
  const { calls } = await start([Billing]);
  await clock.advance(5 * SWEEP_MS);
  expect(await calls.unfinished()).toMatchObject([{ reason: 'no-recover' }]);
  await boot();
  await clock.advance(20 * SWEEP_MS);
  expect([await calls.unfinished(), booked]).toEqual([[], ['1']]);
});
