import { runInNewContext } from 'node:vm';

import { ConflictException } from '@nestjs/common';
import { type Attempt, UndoneError } from 'nestjs-distributed-lock';

import {
  commitMarkerDatabasesOf,
  fencesWith,
  mockDatabase,
} from '../../../../libs/distributed-lock/test/step-internals.js';
import { billingWith, deployment, logged, SWEEP_MS } from './deployment.js';
import { deliver, dropRequest } from './faulty-store.js';
import { UNFINISHED } from './one-call.js';
import { failing, told, WITH_KEYS } from './provider.js';
import { timedCall } from './timed-call.js';
import { collectWarnings } from './warnings.js';

collectWarnings();

class SoldOut extends Error {}

/**
 * An order that refunds its charge if the booking fails. The booking fails only the first time, so a rerun that
 * repeated it would book a refunded payment.
 */
function order() {
  const call = timedCall();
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

describe('a method that catches the error of its booking', () => {
  it.each(Object.entries(FAULTS))('is undone after %s, and never books', async (_, inject) => {
    const call = order();
    inject(call);
    expect([await call.attempt(), await call.attempt()]).toEqual([UNFINISHED, 'sold out']);
    expect([call.effects(), call.book.mock.calls.length, await call.reasons()]).toEqual([
      ['visa', 'refund', 'reopen'],
      1,
      [],
    ]);
  });

  it('is not reported as stuck while its reopening keeps failing', async () => {
    const { attempt, stage, effects, reasons } = order();
    stage.reopen = failing(4);
    for (let retry = 0; retry < 4; retry += 1) expect(await attempt()).toBe(UNFINISHED);
    expect(await reasons()).toEqual(['no-recover']);
    expect([await attempt(), effects()]).toEqual(['sold out', ['visa', 'refund', 'reopen']]);
  });

  it('may throw an error of its own in place of that one', async () => {
    const { run } = timedCall();
    const pay = ({ transaction }: Attempt) =>
      transaction('book', soldOut).catch(() => Promise.reject(new Error('sorry')));
    expect(await run(pay)).toBe('sorry');
  });

  it('sends no refund before the store has the error', async () => {
    const { attempt, puts, effects } = order();
    puts.push(deliver, deliver, dropRequest, dropRequest);
    expect([await attempt(), effects()]).toEqual(['STORE_UNAVAILABLE', ['visa']]);
    expect([await attempt(), effects()]).toEqual(['ok', ['visa', 'book']]);
  });

  it('never books if it ends with an error of its own', async () => {
    const { attempt, stage, effects } = order();
    stage.end = () => new Error('sorry');
    for (let retry = 0; retry < 4; retry += 1) expect(await attempt()).toBe(UNFINISHED);
    expect(effects()).toEqual(['visa', 'refund', 'reopen']);
  });

  it('gets the error from each call of a retry loop', async () => {
    const { run, charge, provider } = timedCall();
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
    const { run, charge } = timedCall();
    const book = failing();
    const pay = ({ transaction }: Attempt) => transaction('book', book);
    expect(await run((attempt) => pay(attempt).catch(() => charge(attempt).then(() => pay(attempt))))).toBe(
      'ok',
    );
  });
});

const soldOut = () => Promise.reject(new SoldOut('sold out'));
const turns = async (count: number) => {
  for (let turn = 0; turn < count; turn += 1) await new Promise(setImmediate);
};

describe('a refund beside a slower booking', () => {
  function trip(flight: (attempt: Attempt) => Promise<unknown>) {
    const call = timedCall();
    const stage = { read: (): unknown => undefined, sentBeforeRollback: 0 };
    const hotel = jest.fn(async () => void call.ledger.push('hotel'));
    hotel.mockImplementationOnce(async () => {
      await turns(5);
      stage.sentBeforeRollback = call.provider.charges.length;
      await soldOut();
    });
    const pay = async (attempt: Attempt) => {
      await call.charge(attempt);
      const bookHotel = async () => (await stage.read(), attempt.transaction('hotel', hotel));
      await Promise.all([flight(attempt), bookHotel()]).catch(async (error: unknown) => {
        await call.charge(attempt, 'refund', 'refund');
        await turns(10);
        throw new UndoneError(error);
      });
    };
    call.provider.faults.push(undefined as never, 'timeout');
    return { ...call, stage, attempt: () => call.run(pay) };
  }
  const FLIGHTS: Record<string, (attempt: Attempt) => Promise<unknown>> = {
    transaction: ({ transaction }) => transaction('flight', soldOut),
    step: ({ step }) => step('flight', {}, soldOut, { ...WITH_KEYS, refusals: [SoldOut] }),
  };

  describe.each(Object.entries(FLIGHTS))('after a failed %s', (_, flight) => {
    it('is not sent while that booking is open, so a crash cannot lose its error', async () => {
      const { attempt, stage } = trip(flight);
      expect([await attempt(), stage.sentBeforeRollback]).toEqual([UNFINISHED, 1]);
    });

    it.each([0, 3])('never books, if the rerun gets there after %i turns', async (count) => {
      const { attempt, stage, ledger } = trip(flight);
      expect(await attempt()).toBe(UNFINISHED);
      stage.read = () => turns(count);
      expect([await attempt(), ledger]).toEqual(['sold out', []]);
    });
  });
});

it('a refund waits for a transaction that the method has called, but that has not begun', async () => {
  const { run, charge, provider, ledger } = timedCall();
  const pay = async (attempt: Attempt) => {
    // Cause a refusal first. After a refusal, the library starts each transaction only when the earlier ones have
    // ended. So the transaction 'hotel' has not begun when 'flight' fails.
    await charge(attempt, 'bad', 'card').catch(() => charge(attempt));
    const hotel = () =>
      turns(5).then(() => void ledger.push(`hotel after ${provider.charges.length} charge`));
    const bookings = [attempt.transaction('flight', soldOut), attempt.transaction('hotel', hotel)];
    await Promise.all(bookings).catch(async (error: unknown) => {
      await charge(attempt, 'refund', 'refund');
      throw new UndoneError(error);
    });
  };
  expect([await run(pay), ledger]).toEqual(['sold out', ['hotel after 1 charge']]);
});

describe('a transaction that cancels a trip', () => {
  const FIRST_PAYMENTS = { 'a charge': 'visa', 'a declined card and a charge': 'bad' };

  describe.each(Object.entries(FIRST_PAYMENTS))('after %s', (_, card) => {
    it.each([[['hotel']], [['hotel', 'car']]])('is not followed by the bookings %j', async (bookings) => {
      const { run, charge, write, sleep, ledger } = timedCall();
      const read = failing();
      const stage = { isSoldOut: true };
      const book = ({ transaction }: Attempt, name: string) =>
        transaction(name, () => (stage.isSoldOut ? sleep(100).then(soldOut) : ledger.push(name)));
      const pay = async (attempt: Attempt) => {
        await charge(attempt, card, 'card').catch(() => charge(attempt));
        const flight = attempt.transaction('flight', soldOut);
        await Promise.all([flight, ...bookings.map((name) => book(attempt, name))]).catch(async (error) => {
          await write(attempt, 'cancel');
          read();
          await charge(attempt, 'refund', 'refund');
          throw new UndoneError(error);
        });
      };

      expect(await run(pay)).toBe(UNFINISHED);
      stage.isSoldOut = false;
      expect([await run(pay), ledger]).toEqual(['sold out', ['cancel']]);
    });
  });
});

describe('a step beside a transaction that stays open', () => {
  const WAIT_MS = 15_000;
  const CAUSES: Record<string, (attempt: Attempt) => Promise<unknown>> = {
    'a failed transaction': ({ transaction }) => transaction('voucher', soldOut),
    'a refusal': ({ step }) => step('voucher', {}, soldOut, { ...WITH_KEYS, refusals: [SoldOut] }),
  };

  describe.each(Object.entries(CAUSES))('after %s', (_, redeem) => {
    it.each([
      [[], ['ok']],
      [['timeout'], [UNFINISHED, 'ok']],
    ] as const)('is sent if the transaction awaits it, with the faults %j', async (faults, outcomes) => {
      const { run, charge, sleep, provider, ledger } = timedCall();
      const pay = async (attempt: Attempt) => {
        await redeem(attempt).catch(() => undefined);
        const charging = sleep(100).then(() => charge(attempt));
        await attempt.transaction('book', async () => void ledger.push((await charging).id));
      };
      provider.faults.push(...faults);
      const seen = [];
      while (seen.length < outcomes.length) seen.push(await Promise.race([run(pay), sleep(4 * WAIT_MS)]));
      expect([seen, provider.charges.length, ledger]).toEqual([outcomes, 1, ['ch1']]);
    });

    it('keeps the error of that transaction, if it fails after the refund was sent', async () => {
      const { run, charge, sleep, provider, ledger } = timedCall();
      const hotel = jest.fn(async () => void ledger.push('hotel'));
      hotel.mockImplementationOnce(() => sleep(2 * WAIT_MS).then(soldOut));
      const pay = async (attempt: Attempt) => {
        await charge(attempt);
        await Promise.all([redeem(attempt), attempt.transaction('hotel', hotel)]).catch(async (error) => {
          await charge(attempt, 'refund', 'refund');
          throw new UndoneError(error);
        });
      };
      provider.faults.push(undefined as never, 'timeout');
      expect([await run(pay), await run(pay), ledger]).toEqual([UNFINISHED, 'sold out', []]);
    });
  });
});

describe('a refund per item', () => {
  function basket(soldOutItem: number, isParallel: boolean) {
    const { run, charge, ledger, provider } = timedCall();
    const buy = async (attempt: Attempt, item: number) => {
      await charge(attempt, `charge ${item}`, `charge ${item}`);
      await attempt
        .transaction(`book ${item}`, async () =>
          item === soldOutItem ? soldOut() : ledger.push(`book ${item}`),
        )
        .catch(() => charge(attempt, `refund ${item}`, `refund ${item}`));
    };
    const pay = async (attempt: Attempt) => {
      if (isParallel) await Promise.all([buy(attempt, 0), buy(attempt, 1)]);
      else for (const item of [0, 1]) await buy(attempt, item);
    };
    const effects = () => [...provider.charges.map(({ card }) => card), ...ledger].sort();
    return { attempt: () => run(pay), effects };
  }

  it.each([0, 1])('completes if item %i is sold out', async (item) => {
    const { attempt, effects } = basket(item, false);
    expect(await attempt()).toBe('ok');
    expect(effects()).toEqual([`book ${1 - item}`, 'charge 0', 'charge 1', `refund ${item}`]);
  });

  it('completes in parallel branches, once a rerun has shown that the refund needs the error', async () => {
    const { attempt, effects } = basket(1, true);
    expect([await attempt(), await attempt()]).toEqual([UNFINISHED, 'ok']);
    expect(effects()).toEqual(['book 0', 'charge 0', 'charge 1', 'refund 1']);
  });
});

it('an error that is thrown again after a refund blames no deploy, and UndoneError ends the call', async () => {
  const { attempt, stage, reasons, effects } = order();
  stage.end = (error) => error;
  for (let retry = 0; retry < 3; retry += 1) expect(await attempt()).toBe(UNFINISHED);
  expect(await reasons()).toEqual(['error-caught']);
  stage.end = (error) => new UndoneError(error);
  expect([await attempt(), effects()]).toEqual(['sold out', ['visa', 'refund', 'reopen']]);
});

describe('after a lost refund and a restart', () => {
  class NoStock extends Error {}

  async function restart(
    onError: (error: Error, refund: (input: object) => Promise<unknown>) => Promise<never>,
    error: Error,
  ) {
    const { boot, clock, provider } = deployment();
    const start = async (classes = {}) => {
      const Billing = billingWith(
        async ({ step, transaction }) => {
          await step('charge', {}, provider.charge, WITH_KEYS);
          await transaction('book', () => Promise.reject(error)).catch((caught: Error) =>
            onError(caught, (input) => step('refund', input, provider.charge, WITH_KEYS)),
          );
        },
        { classes },
      );
      const replica = await boot(Billing);
      commitMarkerDatabasesOf(replica.locks.runtime).add(mockDatabase(undefined));
      return replica;
    };
    provider.faults.push(undefined as never, 'lost');
    const first = await start();
    await first.pay();
    await first.app.close();
    const replica = await start();
    const wait = () => clock.advance(100 * SWEEP_MS);
    await wait();
    return { ...replica, start, wait, provider };
  }

  it('a call does not end without the refund that it owes, and the alarm names the class to register', async () => {
    const { app, calls, start, wait, provider } = await restart(async (error, refund) => {
      if (error instanceof NoStock) await refund({});
      throw new UndoneError(error);
    }, new NoStock());
    const alarm = logged.find((line) => line.includes('(step-missed)'));
    await calls.resolveStep((await calls.unfinished())[0]!, 'refund', 'no-effect');
    await wait();
    expect((await calls.unfinished()).map(({ reason }) => reason)).toEqual(['step-missed']);
    expect(alarm).toContain('Register NoStock in classes');
    await app.close();
    const mended = await start({ NoStock: { type: NoStock } });
    await wait();
    await wait();
    expect([await mended.calls.unfinished(), provider.charges.length]).toEqual([[], 2]);
  });

  it('the alarm for an error without UndoneError names that fix', async () => {
    await restart(async (_, refund) => {
      await refund({});
      throw new Error('sorry');
    }, new ConflictException());
    expect(logged.filter((line) => line.startsWith('[CALL_UNFINISHED]'))).toEqual([
      expect.stringMatching(/\(error-caught\).*throw UndoneError/),
    ]);
  });

  it('a long message is the same input of the refund', async () => {
    const { calls, provider } = await restart(
      async (error, refund) => {
        await refund({ reason: error.message, response: (error as ConflictException).getResponse() });
        throw new UndoneError(error);
      },
      new ConflictException('sold out '.repeat(150)),
    );
    expect([await calls.unfinished(), provider.charges.length]).toEqual([[], 2]);
  });
});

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
      commitMarkerDatabasesOf(replica.locks.runtime).add(mockDatabase(undefined));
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
      isWarned: logged.some(
        (line) =>
          line.startsWith('[ERROR_CLASS_UNKNOWN]') &&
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

  it('the DOMException of a timeout, with its class and code', async () => {
    const isTimeout = (error: unknown) =>
      error instanceof DOMException && error.code === DOMException.TIMEOUT_ERR;
    expect(await recover(new DOMException('too slow', 'TimeoutError'), isTimeout)).toEqual(ENDED);
  });

  it.each([true, false])(
    'a code that is a getter of a private field (registered: %s)',
    async (isRegistered) => {
      class Declined extends Error {
        readonly #code = 'declined';
        get code() {
          return this.#code;
        }
      }
      const classes = isRegistered ? { Declined: { type: Declined } } : {};
      const { reasons } = await recover(new Declined(), ({ code }: Declined) => code === 'declined', classes);
      expect(reasons).toEqual([]);
    },
  );

  it('a cause that is a getter', async () => {
    class QueryFailed extends Error {
      override get cause() {
        return { code: '23505' };
      }
    }
    const isDuplicate = ({ cause }: QueryFailed) => cause.code === '23505';
    expect(await recover(new QueryFailed(), isDuplicate, { QueryFailed: { type: QueryFailed } })).toEqual(
      ENDED,
    );
  });

  it('a built-in error of another realm, as Node throws under Jest, without a warning', async () => {
    const error = runInNewContext('new TypeError("fetch failed")') as Error;
    expect(await recover(error, ({ name }: Error) => name === 'TypeError')).toEqual(ENDED);
  });

  it('no unregistered class of another realm, of which the first attempt has warned', async () => {
    const type = runInNewContext('(class Foreign extends Error {})') as typeof Error;
    expect(await recover(new type(), (error) => error instanceof type)).toEqual({
      reasons: ['step-missed'],
      isWarned: true,
    });
  });

  it('no unregistered class, of which the first attempt has warned', async () => {
    expect(await recover(new SoldOut(), isSoldOut)).toEqual({ reasons: ['step-missed'], isWarned: true });
  });

  it('that class once it is registered, as the warning advises', async () => {
    expect(await recover(new SoldOut(), isSoldOut, { SoldOut: { type: SoldOut } })).toEqual(ENDED);
  });
});

it('a method that returns without a refund after its booking has failed is unfinished', async () => {
  const { run, charge } = timedCall();
  const pay = async (attempt: Attempt) => {
    await charge(attempt);
    await attempt.transaction('book', soldOut).catch(() => undefined);
  };
  expect(await run(pay)).toBe(UNFINISHED);
});

describe('a stored error of a transaction', () => {
  it('gives way in a rerun that calls the transaction again after its step', async () => {
    const { run, charge, provider, ledger } = timedCall();
    const connect = failing();
    const book = ({ transaction }: Attempt) => transaction('book', () => (connect(), ledger.push('book')));
    const pay = (attempt: Attempt) => book(attempt).catch(() => charge(attempt).then(() => book(attempt)));
    provider.faults.push('timeout');
    expect([await run(pay), await run(pay), ledger]).toEqual([UNFINISHED, 'ok', ['book']]);
  });

  it.each([
    ['text', 'sold out'],
    ['an object without a class', Object.assign(Object.create(null), { code: 'sold-out' })],
  ])('may be %s, and the rerun still refunds', async (_, thrown: unknown) => {
    const { run, charge, provider, ledger } = timedCall();
    const errors = [thrown as Error];
    const book = () => (errors.length > 0 ? Promise.reject(errors.pop()!) : ledger.push('book'));
    const pay = (attempt: Attempt) =>
      attempt.transaction('book', book).then(undefined, async () => {
        await charge(attempt, 'refund', 'refund');
        throw new UndoneError(new Error('not booked'));
      });
    provider.faults.push('lost');
    expect([await run(pay), await run(pay), ledger]).toEqual([UNFINISHED, 'not booked', []]);
    expect(provider.charges).toEqual([{ card: 'refund' }]);
  });

  it('keeps the name of its class after a rerun on a replica that does not know that class', async () => {
    const { replica, key, charge, provider, database } = timedCall();
    const recognized: boolean[] = [];
    const pay = (attempt: Attempt) =>
      attempt.transaction('book', soldOut).catch(async (error: unknown) => {
        recognized.push(error instanceof SoldOut);
        await charge(attempt, 'refund', 'refund');
        await charge(attempt, 'mail', 'mail');
        throw new UndoneError(error);
      });
    const runOnNewReplica = (classes = {}) => {
      const fences = fencesWith(database);
      return told(replica({ fences }).runOnce(key, { classes }, pay));
    };
    provider.faults.push('timeout', undefined as never, 'timeout');
    await runOnNewReplica();
    await runOnNewReplica();
    expect(await runOnNewReplica({ SoldOut: { type: SoldOut } })).toBe('sold out');
    expect(recognized).toEqual([true, false, true]);
  });

  it('stays if the method throws it in an AggregateError, so no rerun books', async () => {
    const { attempt, stage, effects } = order();
    stage.end = (error) => new AggregateError([error]);
    expect([await attempt(), await attempt()]).toEqual([UNFINISHED, UNFINISHED]);
    expect(effects()).toEqual(['visa', 'refund', 'reopen']);
  });

  it('waits for a slower branch that has its compensation, before the call ends as undone', async () => {
    const { run, charge, sleep, ledger } = timedCall();
    const stage = { reopen: failing(), delayMs: 0 };
    const pay = async (attempt: Attempt) => {
      await charge(attempt);
      await attempt.transaction('book', soldOut).catch(async (error: unknown) => {
        const reopening = sleep(stage.delayMs).then(() =>
          attempt.transaction('reopen', () => (stage.reopen(), ledger.push('reopen'))),
        );
        if (stage.delayMs === 0) await reopening;
        throw new UndoneError(error);
      });
    };
    expect(await run(pay)).toBe(UNFINISHED);
    stage.delayMs = 1_000;
    expect([await run(pay), ledger]).toEqual(['sold out', ['reopen']]);
  });

  describe('that may be unrelated to the step after it', () => {
    /** The first attempt has stored the errors of both bookings, and then sent a mail. */
    async function afterFailedBookings({ isMailRefused = false } = {}) {
      const call = timedCall();
      const connect = failing(2);
      const book = ({ transaction }: Attempt, name: string) =>
        transaction(name, () => (connect(), call.ledger.push(name)));
      const mail = (attempt: Attempt) =>
        isMailRefused
          ? call.charge(attempt, 'bad', 'mail').catch(() => undefined)
          : call.charge(attempt, 'mail', 'mail');
      const pay = async (attempt: Attempt) => {
        // Without a done step, the error would end the call.
        if (isMailRefused) await call.charge(attempt);
        const branches = [
          book(attempt, 'flight'),
          book(attempt, 'hotel'),
          call.sleep(500).then(() => mail(attempt)),
        ];
        const ends = await Promise.allSettled(branches);
        if (ends.some(({ status }) => status === 'rejected')) throw new Error('a branch has failed');
      };
      expect(await call.run(pay)).toBe(UNFINISHED);
      return { ...call, book, mail, pay };
    }

    it('lets each of several transactions run again', async () => {
      const { run, pay, ledger } = await afterFailedBookings();
      expect([await run(pay), ledger.toSorted()]).toEqual(['ok', ['flight', 'hotel']]);
    });

    it('does not hold back a new transaction in front of that step', async () => {
      // The mail is refused, because a new transaction waits for each done step anyway.
      const { run, book, mail, charge, write, sleep, ledger } = await afterFailedBookings({
        isMailRefused: true,
      });
      const notify = async (attempt: Attempt) => {
        await sleep(100);
        await charge(attempt, 'bad', 'voucher').catch(() => write(attempt, 'note'));
        await mail(attempt);
      };
      const outcome = await run((attempt) =>
        charge(attempt).then(() =>
          Promise.all([book(attempt, 'flight'), book(attempt, 'hotel'), notify(attempt)]),
        ),
      );
      expect([outcome, ledger.toSorted()]).toEqual(['ok', ['flight', 'hotel', 'note']]);
    });

    it('does not delay a rerun that has failed in another branch', async () => {
      const { run, book, sleep, clock, ledger } = await afterFailedBookings();
      const startedAtMs = clock.monotonicMs();
      const outcome = await run((attempt) =>
        Promise.all([book(attempt, 'flight'), sleep(100).then(failing())]),
      );
      expect([outcome, clock.monotonicMs() - startedAtMs, ledger]).toEqual([UNFINISHED, 100, []]);
    });

    it('is not thrown in a slow run, if a wrapper has started another that has booked', async () => {
      const { service, key, book, charge, pay, sleep, clock, ledger } = await afterFailedBookings({
        isMailRefused: true,
      });
      const slow = async (attempt: Attempt) => {
        await charge(attempt);
        await Promise.all([book(attempt, 'flight'), book(attempt, 'hotel')]);
      };
      const runs = [slow, pay];
      const around = async (work: () => Promise<void>) =>
        void (await Promise.all([work(), sleep(100).then(work)]));
      const call = told(
        service.runOnce(key, { fingerprint: 'first', around }, (attempt) => runs.shift()!(attempt)),
      );
      await clock.advance(60_000);
      expect([await call, ledger]).toEqual(['ok', ['flight', 'hotel']]);
    });
  });
});
