// A method must not compensate for work that may have had its effect, or go on while the outcome of such work is open.
import { type Attempt, StoreUnavailableError, UndoneError } from 'nestjs-distributed-lock';

import { RULES, UNFINISHED } from './one-call.js';
import { failing } from './provider.js';
import { timedCall } from './timed-call.js';
import { collectWarnings } from './warnings.js';

collectWarnings();

it('a rerun sends no refund if it cannot replay its committed booking', async () => {
  const { run, charge, write, database, provider, ledger } = timedCall();
  const read = failing();
  const pay = async (attempt: Attempt) => {
    await charge(attempt);
    await write(attempt, 'book').catch(async (error: unknown) => {
      await charge(attempt, 'refund', 'refund');
      throw new UndoneError(error);
    });
    read();
  };
  await run(pay);
  jest.spyOn(database, 'claimWithin').mockRejectedValueOnce(new Error('connection terminated'));

  expect([await run(pay), await run(pay)]).toEqual([UNFINISHED, 'ok']);
  expect([provider.charges, ledger]).toEqual([[{ card: 'visa' }], ['book']]);
});

it('an error of the library with an unknown outcome is no refusal, whatever isRefusal says', async () => {
  const { run, provider } = timedCall();
  const errors = [new StoreUnavailableError('The response was lost.', { outcome: 'unknown' })];
  const request = async (input: { card: string }, key: string) => {
    await provider.charge(input, key);
    if (errors.length > 0) throw errors.pop()!;
  };
  const pay = ({ step }: Attempt) =>
    step('charge', { card: 'visa' }, request, { ...RULES, isRefusal: () => true });

  expect([await run(pay), await run(pay)]).toEqual(['STORE_UNAVAILABLE', 'ok']);
  expect(provider.charges).toEqual([{ card: 'visa' }]);
});

describe('a transaction that is called after an error, while a slow one is open', () => {
  const SLOW_MS = 60_000;

  it('does not begin if the slow one then fails the method, and the rerun commits both', async () => {
    const { run, charge, write, sleep, ledger } = timedCall();
    const [connect, stage] = [failing(), { delayMs: SLOW_MS }];
    const hotel = () => sleep(stage.delayMs).then(() => (connect(), ledger.push('hotel')));
    const pay = async (attempt: Attempt) => {
      await attempt.transaction('voucher', failing()).catch(() => charge(attempt));
      const invoice = sleep(5_000).then(() => write(attempt, 'invoice'));
      await Promise.all([attempt.transaction('hotel', hotel), invoice]);
    };

    expect([await run(pay), [...ledger]]).toEqual([UNFINISHED, []]);
    stage.delayMs = 0;
    expect([await run(pay), ledger]).toEqual(['ok', ['hotel', 'invoice']]);
  });
});
