import { ConflictException } from '@nestjs/common';
import { type Attempt, UndoneError } from 'nestjs-distributed-lock';

import { markerDatabasesOf, mockDatabase } from '../../../libs/distributed-lock/test/step-internals.js';
import { billingWith, deployment, logged, SWEEP_MS } from './deployment.js';
import { deliver, dropRequest } from './faulty-store.js';
import { UNFINISHED, WAITS } from './one-call.js';
import { failing, WITH_KEYS } from './provider.js';
import { timedCall } from './timed-call.js';
import { collectWarnings } from './warnings.js';

const warnings = collectWarnings();

class SoldOut extends Error {}

/** The booking fails once, so a second run of it would book a refunded payment. */
function order(strict: '0.5' | '0.7') {
  const call = timedCall({ strict });
  const stage = {
    read: () => {},
    reopen: () => {},
    end: (error: unknown): unknown => new UndoneError(error),
  };
  const book = jest.fn(() => void call.ledger.push('book'));
  book.mockImplementationOnce(() => {
    throw new SoldOut('sold out');
  });
  const pay = async (attempt: Attempt) => {
    await call.charge(attempt);
    try {
      await attempt.transaction('book', book);
    } catch (error) {
      if (!(error instanceof SoldOut)) throw error;
      await call.charge(attempt, 'refund', 'refund');
      stage.read();
      await attempt.transaction('reopen', () => void (stage.reopen(), call.ledger.push('reopen')));
      throw stage.end(error);
    }
  };
  const effects = () => [...call.provider.charges.map(({ card }) => card), ...call.ledger];
  return { ...call, stage, book, effects, attempt: () => call.run(pay) };
}

const FAULTS: Record<string, (call: ReturnType<typeof order>) => unknown> = {
  'a timeout of the refund': ({ provider }) => provider.faults.push(undefined as never, 'timeout'),
  'a lost request of the refund': ({ provider }) => provider.faults.push(undefined as never, 'lost'),
  'a failed read': ({ stage }) => (stage.read = failing()),
  'a failed reopening': ({ stage }) => (stage.reopen = failing()),
};

describe.each(['0.5', '0.7'] as const)(
  'under strict %s, a method that catches the error of its booking',
  (strict) => {
    it.each(Object.entries(FAULTS))('is undone after %s, and never books', async (_, inject) => {
      const call = order(strict);
      inject(call);
      expect([await call.attempt(), await call.attempt()]).toEqual([UNFINISHED, 'sold out']);
      expect([call.effects(), call.book.mock.calls.length, await call.reasons()]).toEqual([
        ['visa', 'refund', 'reopen'],
        1,
        [],
      ]);
    });

    it('sends no refund before the store has the error', async () => {
      const { attempt, puts, effects } = order(strict);
      puts.push(deliver, deliver, dropRequest, dropRequest);
      expect([await attempt(), effects()]).toEqual(['STORE_UNAVAILABLE', ['visa']]);
      expect([await attempt(), effects()]).toEqual(['ok', ['visa', 'book']]);
    });

    it('never books if it ends with an error of its own', async () => {
      const { attempt, stage, effects } = order(strict);
      stage.end = () => new Error('sorry');
      for (let retry = 0; retry < 4; retry += 1) expect(await attempt()).toBe(UNFINISHED);
      expect(effects()).toEqual(['visa', 'refund', 'reopen']);
    });

    it('gets the error from each call of a retry loop', async () => {
      const { run, charge, provider } = timedCall({ strict });
      const book = jest.fn(failing(3));
      const pay = async (attempt: Attempt) => {
        await charge(attempt);
        for (let tries = 0; tries < 3; tries += 1)
          if (
            await attempt.transaction('book', book).then(
              () => true,
              () => false,
            )
          )
            return;
        await charge(attempt, 'refund', 'refund');
        throw new UndoneError(new Error('not booked'));
      };
      provider.faults.push(undefined as never, 'timeout');
      expect([await run(pay), await run(pay), book.mock.calls.length]).toEqual([UNFINISHED, 'not booked', 3]);
    });

    it('may call the transaction again after a step', async () => {
      const { run, charge } = timedCall({ strict });
      const book = failing();
      const pay = ({ transaction }: Attempt) => transaction('book', book);
      expect(await run((attempt) => pay(attempt).catch(() => charge(attempt).then(() => pay(attempt))))).toBe(
        'ok',
      );
    });
  },
);

it.each([
  ['0.5', 'ok', true],
  ['0.7', WAITS, false],
] as const)(
  'under strict %s, an error that is thrown again after a step counts as uncaught',
  async (strict, told, isWarned) => {
    const { attempt, stage } = order(strict);
    stage.end = (error) => error;
    expect([await attempt(), await attempt(), warnings.includes('STEP_SKIPPED')]).toEqual([
      UNFINISHED,
      told,
      isWarned,
    ]);
  },
);

describe('the recovery on another replica gets', () => {
  async function recover(error: Error, isExpected: (error: never) => boolean, classes = {}) {
    const { boot, clock, provider } = deployment();
    const Billing = billingWith(
      async ({ step, transaction }) => {
        await step('charge', {}, provider.charge, WITH_KEYS);
        await transaction('book', () => Promise.reject(error)).catch(async (caught: unknown) => {
          if (!isExpected(caught as never)) throw caught;
          await step('refund', {}, provider.charge, WITH_KEYS);
          throw new UndoneError(caught);
        });
      },
      { classes },
    );
    const start = async () => {
      const replica = await boot(Billing);
      markerDatabasesOf(replica.locks.fences).add(mockDatabase(undefined));
      return replica;
    };
    provider.faults.push(undefined as never, 'timeout');
    const first = await start();
    await first.pay();
    await first.app.close();
    const { calls } = await start();
    await clock.advance(20 * SWEEP_MS);
    const reasons = (await calls.unfinished()).map(({ reason }) => reason);
    return {
      reasons,
      isWarned: logged.some((line) =>
        line.includes(`payment:<id>" went on after a transaction threw a ${error.constructor.name}.`),
      ),
    };
  }
  const ENDED = { reasons: [], isWarned: false };
  const isSoldOut = (error: unknown) => error instanceof SoldOut;

  it('an exception of Nest with its class and status', async () => {
    const isConflict = (error: unknown) => error instanceof ConflictException && error.getStatus() === 409;
    expect(await recover(new ConflictException(), isConflict)).toEqual(ENDED);
  });

  it("the code of the driver's error in its cause", async () => {
    const error = new Error('Failed query', { cause: Object.assign(new Error(), { code: '23505' }) });
    const isDuplicate = ({ cause }: { cause: { code: string } }) => cause.code === '23505';
    expect(await recover(error, isDuplicate)).toEqual(ENDED);
  });

  it('no unregistered class, of which the first attempt has warned', async () => {
    expect(await recover(new SoldOut(), isSoldOut)).toEqual({ reasons: ['step-missed'], isWarned: true });
  });

  it('that class once it is registered, as the warning advises', async () => {
    expect(await recover(new SoldOut(), isSoldOut, { SoldOut: { type: SoldOut } })).toEqual(ENDED);
  });
});
