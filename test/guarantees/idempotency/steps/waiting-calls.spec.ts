/* For each reason for which a call can wait: what its caller is told, and that following the advice ends the call safely. */
import { Injectable } from '@nestjs/common';
import {
  type Attempt,
  CurrentAttempt,
  Idempotent,
  type IdempotentOptions,
  UndoneError,
} from 'nestjs-distributed-lock';

import { billingWith, type Body, deployment, HOUR_MS, SWEEP_MS } from './deployment.js';
import { RULES } from './one-call.js';
import { failing } from './provider.js';
import { timedCall } from './timed-call.js';
import { collectWarnings } from './warnings.js';

collectWarnings();

const RETRY = 'A retry of the first call continues it';
const messageOf = (call: Promise<unknown>) =>
  call.then(
    () => 'ok',
    (error: Error) => error.message,
  );

function order() {
  const call = timedCall();
  const { service, key, clock, provider, ledger } = call;
  return {
    ...call,
    async tell(work: (attempt: Attempt) => Promise<unknown>) {
      const ended: string[] = [];
      void messageOf(service.runOnce(key, { maxResultBytes: 1_000 }, work)).then((text) => ended.push(text));
      while (ended.length === 0) await clock.advance(100);
      return ended[0];
    },
    /** The provider's charges, the committed transactions, and the reason of the call if it is unfinished. */
    state: async () => [...provider.charges.map(({ card }) => card), ...ledger, ...(await call.reasons())],
  };
}

it.each(['throws', 'returns', 'tries another card', 'throws UndoneError'])(
  'unknown-step, in a method that then %s: settle the step',
  async (reaction) => {
    const { tell, provider, charge, write, service, key, state } = order();
    provider.faults.push('timeout');
    const pay = async (attempt: Attempt) => {
      try {
        await attempt.step('charge', { card: 'visa' }, provider.charge, { onUnknown: 'reject' });
      } catch (error) {
        if (reaction === 'returns') return;
        if (reaction === 'tries another card') await charge(attempt, 'amex', 'fallback');
        throw reaction === 'throws' ? error : new UndoneError(error);
      }
      await write(attempt, 'book');
    };
    for (const message of [await tell(pay), await tell(pay)]) {
      expect(message).toMatch(/step "charge" has an unknown outcome.*Ask the provider, and settle the step/);
      expect(message).not.toMatch(/refused|throw UndoneError|A retry/);
    }
    expect(await state()).toEqual(['visa', 'unknown-step']);
    await service.resolveStep(key, 'charge', { completed: { id: 'ch1' } });
    expect([await tell(pay), await state()]).toEqual(['ok', ['visa', 'book']]);
  },
);

it.each([
  ['input-changed', /another input.*settle the step/, 'amex', 1],
  ['result-omitted', /could not be stored.*settle the step as completed/, 'visa', 5_000],
])('%s: enter the result', async (reason, advice, laterCard, resultBytes) => {
  const { tell, provider, write, service, key, state } = order();
  const connect = failing();
  const send = (input: object, key: string) =>
    provider.charge(input, key).then(() => 'x'.repeat(resultBytes));
  const pay = (card: string) => async (attempt: Attempt) => {
    await attempt.step('charge', { card }, send, { onUnknown: 'reject' });
    connect();
    await write(attempt, 'book');
  };
  await tell(pay('visa'));
  expect([await tell(pay(laterCard)), await state()]).toEqual([
    expect.stringMatching(advice),
    ['visa', reason],
  ]);
  await service.resolveStep(key, 'charge', { completed: 'x' });
  expect([await tell(pay(laterCard)), await state()]).toEqual(['ok', ['visa', 'book']]);
});

it('no-recover: retry', async () => {
  const { tell, provider, charge, state } = order();
  provider.faults.push('timeout');
  expect([await tell(charge), await state()]).toEqual([
    expect.stringContaining(RETRY),
    ['visa', 'no-recover'],
  ]);
  expect([await tell(charge), await state()]).toEqual(['ok', ['visa']]);
});

it.each([
  ['retry', 'visa', ['ok', ['customer', 'visa']]],
  ['throw UndoneError', 'bad', ['declined', ['customer']]],
])('refused: %s', async (_, card, ending) => {
  const { tell, charge, state } = order();
  const pay = (attempt: Attempt, card = 'bad') =>
    charge(attempt, 'customer', 'customer').then(() => charge(attempt, card));
  expect(await tell(pay)).toMatch(/step "charge" was refused.*A retry.*sends that step again.*UndoneError/);
  expect(await state()).toEqual(['customer', 'refused']);
  const fixed = (attempt: Attempt) =>
    pay(attempt, card).catch((error) => Promise.reject(new UndoneError(error)));
  expect([await tell(fixed), await state()]).toEqual(ending);
});

describe.each(['throw UndoneError', 'resolve()'])('the advice to %s', (way) => {
  it('ends refusal-final', async () => {
    const { tell, charge, write, state, service, key } = order();
    let isFixed = false;
    const pay = async (attempt: Attempt) => {
      await charge(attempt, 'fee', 'fee');
      await charge(attempt, 'bad').catch(async (error: unknown) => {
        await write(attempt, 'release');
        if (isFixed) await charge(attempt, 'refund', 'refund');
        throw isFixed ? new UndoneError(error) : error;
      });
    };
    for (const message of [await tell(pay), await tell(pay)]) {
      expect(message).toContain('No retry sends that step again');
      expect(message).toContain(way);
    }
    expect(await state()).toEqual(['fee', 'release', 'refusal-final']);
    if (way === 'resolve()') await service.resolve(key, null);
    else isFixed = true;
    expect([await tell(pay), await state()]).toEqual(
      isFixed ? ['declined', ['fee', 'refund', 'release']] : ['ok', ['fee', 'release']],
    );
  });

  it('ends error-caught', async () => {
    const { tell, charge, state, service, key } = order();
    let isFixed = false;
    const book = jest.fn(failing());
    const pay = async (attempt: Attempt) => {
      await charge(attempt);
      await attempt.transaction('book', book).catch(async () => {
        await charge(attempt, 'refund', 'refund');
        throw isFixed ? new UndoneError(new Error('sorry')) : new Error('sorry');
      });
    };
    for (let i = 0; i < 2; i++) await tell(pay);
    expect([await tell(pay), await state()]).toEqual([
      expect.stringContaining(way),
      ['visa', 'refund', 'error-caught'],
    ]);
    if (way === 'resolve()') await service.resolve(key, null);
    else isFixed = true;
    expect([await tell(pay), await state(), book.mock.calls.length]).toEqual([
      isFixed ? 'sorry' : 'ok',
      ['visa', 'refund'],
      1,
    ]);
  });
});

it.each(['a renamed step', 'a failing read'])('step-missed after %s: restore the path', async (cause) => {
  const { tell, charge, state } = order();
  await tell((attempt) => charge(attempt).then(failing()));
  const changed = async (attempt: Attempt) =>
    cause === 'a renamed step' ? charge(attempt, 'visa', 'renamed') : failing()();
  await tell(changed);
  expect([await tell(changed), await state()]).toEqual([
    expect.stringContaining('Restore the code or the data'),
    ['visa', 'step-missed'],
  ]);
  expect([await tell(charge), await state()]).toEqual(['ok', ['visa']]);
});

describe('with recoveries', () => {
  /** A payment that fails after its charge, until `stage.afterCharge` is replaced. */
  async function failingPayment(options: IdempotentOptions = {}) {
    const { boot, start, clock, provider, booked } = deployment();
    const stage = { afterCharge: failing(Infinity) };
    const body: Body = async ({ step }, id, card) => {
      await step('charge', { card }, provider.charge, RULES);
      stage.afterCharge();
      booked.push(id);
    };
    const Billing = billingWith(body, options);
    const { app, calls, locks } = await boot(Billing);
    return {
      ...{ boot, start, clock, stage, body, calls, locks },
      tell: () => messageOf(app.get(Billing).pay('1', 'visa')),
      state: async () => [
        provider.charges.length,
        booked.length,
        ...(await calls.unfinished()).map(({ reason }) => reason),
      ],
      async startRecovery() {
        await calls.calls.recoverNow((await calls.unfinished())[0]!.id);
        await clock.advance(2 * SWEEP_MS);
      },
    };
  }

  it('gave-up: retry', async () => {
    const { tell, clock, stage, state } = await failingPayment({ retentionMs: 60_000 });
    await tell();
    await clock.advance(HOUR_MS / 6);
    expect([await state(), await tell()]).toEqual([[1, 0, 'gave-up'], expect.stringContaining(RETRY)]);
    stage.afterCharge = () => undefined;
    expect([await tell(), await state()]).toEqual(['ok', [1, 1]]);
  });

  it('max-attempts: fix the cause, and start a recovery', async () => {
    const { tell, clock, stage, state, locks, startRecovery } = await failingPayment({ maxAttempts: 2 });
    stage.afterCharge = () => {
      for (const lease of locks.runtime.leases) lease.lose('taken-over');
      throw new Error('paused');
    };
    await tell();
    await clock.advance(HOUR_MS / 6);
    expect([await tell(), await state()]).toEqual([
      expect.stringMatching(/Fix the cause.*start a recovery/),
      [1, 0, 'max-attempts'],
    ]);
    stage.afterCharge = () => undefined;
    await startRecovery();
    expect(await state()).toEqual([1, 1]);
  });

  it('code-changed: restore the code, and start a recovery', async () => {
    const { tell, clock, stage, state, calls, body, boot, start, startRecovery } = await failingPayment();
    @Injectable()
    class Billing {
      @Idempotent('payment:<id>', { recover: true })
      async pay(id: string, locale: string, card: string, @CurrentAttempt() attempt?: Attempt) {
        return [locale, await body(attempt!, id, card)];
      }
    }
    calls.sweeps.stop();
    await tell();
    const changed = await start([Billing]);
    await clock.advance(2 * SWEEP_MS);
    expect([await tell(), await state()]).toEqual([
      expect.stringContaining('Restore that version and start a recovery'),
      [1, 0, 'code-changed'],
    ]);
    changed.calls.sweeps.stop();
    stage.afterCharge = () => undefined;
    await boot(billingWith(body));
    await startRecovery();
    expect(await state()).toEqual([1, 1]);
  });
});
