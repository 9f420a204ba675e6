import { type Attempt, UndoneError } from 'nestjs-distributed-lock';

import { deliver, dropRequest } from './faulty-store.js';
import { oneCall, RULES, UNFINISHED } from './one-call.js';
import { Declined, failing, told } from './provider.js';
import { collectWarnings } from './warnings.js';

const warnings = collectWarnings();

/** Reserves, charges, and releases on a decline. */
function withdrawal({ charge, write }: ReturnType<typeof oneCall>, beforeRelease = () => {}) {
  return async (attempt: Attempt, card = 'bad') => {
    await write(attempt, 'debit');
    await charge(attempt, card).catch(async (error: unknown) => {
      if (error instanceof Declined)
        await attempt.transaction('release', (ledger) => (beforeRelease(), ledger.push('release')));
      throw error;
    });
  };
}

describe('a refusal that a transaction has followed', () => {
  it('is not sent again after a set-up step', async () => {
    const call = oneCall();
    const pay = (attempt: Attempt) =>
      call.charge(attempt, 'visa', 'recipient').then(() => withdrawal(call)(attempt));
    expect([await call.run(pay), await call.run(pay)]).toEqual([UNFINISHED, UNFINISHED]);
    expect([call.provider.keys.length, call.ledger, await call.reasons()]).toEqual([
      2,
      ['debit', 'release'],
      ['refusal-final'],
    ]);
  });

  it('is not sent again if 0.5 has stored the call as refused', async () => {
    const call = oneCall();
    const pay = (attempt: Attempt) =>
      call.charge(attempt, 'visa', 'recipient').then(() => withdrawal(call)(attempt));
    await call.run(pay);
    await call.rewriteEntry((body) =>
      body.replace(',"caughtAt":0', '').replace('"refusal-final"', '"refused"'),
    );
    expect([await call.reasons(), await call.run(pay)]).toEqual([['refused'], UNFINISHED]);
    expect([call.provider.keys.length, await call.reasons()]).toEqual([2, ['refusal-final']]);
  });
});

describe('a call that waits as refused', () => {
  it('takes other arguments, and replays its done step', async () => {
    const { run, charge, provider } = oneCall();
    const pay = (card: string) =>
      run((attempt) => charge(attempt, 'none', 'customer').then(() => charge(attempt, card)), card);
    expect([await pay('bad'), await pay('amex')]).toEqual([UNFINISHED, 'ok']);
    expect(provider.charges).toEqual([{ card: 'none' }, { card: 'amex' }]);
  });

  it('keeps its arguments once a transaction has used them', async () => {
    const { run, charge, write, provider } = oneCall();
    const pay = (card: string) => async (attempt: Attempt) => {
      await charge(attempt, 'none', 'customer');
      await write(attempt, 'debit');
      await charge(attempt, card);
    };
    expect([await run(pay('bad')), await run(pay('amex'), 'other')]).toEqual([UNFINISHED, UNFINISHED]);
    expect(provider.keys).toHaveLength(2);
  });

  it('stays as it is if other arguments change the input of its done step', async () => {
    const { run, charge, reasons } = oneCall();
    const pay = (fee: string, card: string) =>
      run((attempt) => charge(attempt, fee, 'fee').then(() => charge(attempt, card)), fee + card);
    expect([await pay('visa', 'bad'), await pay('amex', 'amex')]).toEqual([UNFINISHED, UNFINISHED]);
    expect([await reasons(), await pay('visa', 'amex')]).toEqual([['refused'], 'ok']);
  });
});

describe('the option refusals', () => {
  it('keeps the class of a refusal in a rerun', async () => {
    const call = oneCall();
    const pay = withdrawal(call, failing());
    expect([await call.run(pay), await call.run(pay)]).toEqual([UNFINISHED, 'card_declined']);
    expect([call.ledger, await call.reasons()]).toEqual([['debit', 'release'], []]);
    expect(warnings).not.toContain('REFUSAL_CLASS_UNKNOWN');
  });

  it('gives a rerun the listed class of a subclass', async () => {
    class Expired extends Declined {}
    const call = oneCall();
    const pay = withdrawal(
      { ...call, charge: ({ step }) => step('charge', {}, () => Promise.reject(new Expired()), RULES) },
      failing(),
    );
    expect([await call.run(pay), await call.run(pay), call.ledger]).toEqual([
      UNFINISHED,
      'card_declined',
      ['debit', 'release'],
    ]);
  });

  it('proves nothing after a request with an unknown outcome', async () => {
    const { run, charge, provider } = oneCall();
    provider.faults.push('timeout', 'rate-limit');
    expect([await run(charge), await run(charge), await run(charge)]).toEqual([UNFINISHED, UNFINISHED, 'ok']);
    expect(provider.charges).toHaveLength(1);
  });

  it("lets an operator's refusal run the release", async () => {
    const call = oneCall();
    call.provider.faults.push('lost');
    const pay = (attempt: Attempt) => withdrawal(call)(attempt, 'visa');
    await call.run(pay);
    expect(await call.service.resolveStep(call.key, 'charge', 'refused')).toBe('resolved');
    expect(await call.run(pay)).toContain('settled this step as refused');
    expect([call.ledger, call.provider.keys.length, await call.reasons()]).toEqual([
      ['debit', 'release'],
      1,
      [],
    ]);
  });

  it.each([[Declined], [[Error]], [['Declined']], [[() => true]]])('rejects %p', async (refusals) => {
    const { service, key, provider } = oneCall();
    const options = { ...RULES, refusals: refusals as never };
    const call = service.runOnce(key, {}, ({ step }) => step('charge', {}, provider.charge, options));
    await expect(call).rejects.toThrow('refusals must list classes');
    expect(provider.keys).toEqual([]);
  });
});

it.each([
  ['returns after a decline warns', () => Promise.resolve('declined'), ['REFUSAL_RETURNED']],
  ['pays by another step does not warn', ({ step }: Attempt) => step('wallet', {}, () => 'paid', RULES), []],
])('a method that %s', async (_, fallback, warned) => {
  const { run, charge } = oneCall();
  expect([await run((attempt) => charge(attempt, 'bad').catch(() => fallback(attempt))), warnings]).toEqual([
    'ok',
    warned,
  ]);
});

it.each([
  ['another error', () => new Error('connection terminated'), ['REFUSAL_REPLACED']],
  [
    'an error with the refusal as its cause',
    (cause: unknown) => new Error('payment required', { cause }),
    [],
  ],
])('a decline after a transaction, with none after it, and then %s', async (_, errorOf, warned) => {
  const { run, charge, write } = oneCall();
  const pay = (attempt: Attempt) =>
    write(attempt, 'debit').then(() =>
      charge(attempt, 'bad').catch((error: unknown) => Promise.reject(errorOf(error))),
    );
  expect([await run(pay), warnings]).toEqual([errorOf(undefined).message, warned]);
});

it('a method that has paid from a balance is not declined if its attempt fails afterwards', async () => {
  const { service, key, charge, write, ledger } = oneCall();
  const lockRelease = failing();
  const around = (work: () => Promise<void>) => work().then(lockRelease);
  const pay = () =>
    told(
      service.runOnce(key, { around }, (attempt) =>
        charge(attempt, 'bad')
          .then(undefined, () => write(attempt, 'balance'))
          .then(() => {}),
      ),
    );
  expect([await pay(), await pay(), ledger]).toEqual([UNFINISHED, 'ok', ['balance']]);
});

describe('UndoneError', () => {
  const soldOut = new Error('sold out');

  it('gives the caller its cause, and makes the next call new, with new keys', async () => {
    const { service, key, charge, write, provider, ledger, reasons } = oneCall();
    const finalErrors = { describe: () => 'final', revive: () => new Error('final') };
    const buy = (stock: number) =>
      service.runOnce(key, { fingerprint: `${stock}`, finalErrors }, async (attempt) => {
        await charge(attempt, 'visa', 'authorize');
        await write(attempt, 'take');
        if (stock === 0) throw new UndoneError(soldOut);
      });
    await expect(buy(0)).rejects.toBe(soldOut);
    expect(await reasons()).toEqual([]);
    await buy(1);
    expect(provider.keys).toEqual([`shop:${key}:authorize`, `shop:${key}:authorize#2`]);
    expect(ledger).toEqual(['take', 'take']);
  });

  it('is rejected while a step is unknown', async () => {
    const { service, key, charge, provider, reasons } = oneCall();
    provider.faults.push('timeout');
    const buy = service.runOnce(key, {}, (attempt) =>
      charge(attempt).catch(() => Promise.reject(new UndoneError(soldOut))),
    );
    await expect(buy).rejects.toMatchObject({
      code: UNFINISHED,
      cause: soldOut,
      message: expect.stringContaining('"charge" has an unknown'),
    });
    expect(await reasons()).toHaveLength(1);
  });

  it('is rejected while a commit is unconfirmed', async () => {
    const { run, write, database } = oneCall();
    const claimWithin = database.claimWithin.bind(database);
    database.claimWithin = (...args) =>
      claimWithin(...args).then(() => Promise.reject(new Error('connection lost')));
    expect(
      await run((attempt) => write(attempt, 'take').catch(() => Promise.reject(new UndoneError(soldOut)))),
    ).toBe(UNFINISHED);
  });

  it('reaches the caller only once the store has the end of the call', async () => {
    const { run, charge, puts, provider } = oneCall();
    const buy = (attempt: Attempt) => charge(attempt).then(() => Promise.reject(new UndoneError(soldOut)));
    puts.push(deliver, deliver, dropRequest);
    expect([await run(buy), await run(buy), provider.keys.length]).toEqual([UNFINISHED, 'sold out', 1]);
  });

  it('is unwrapped in a call without steps', async () => {
    expect(await oneCall().run(() => Promise.reject(new UndoneError(soldOut)))).toBe('sold out');
  });
});

it('a transaction after a done step writes nothing to the journal, unless it follows a refusal', async () => {
  const writesBeforeBooking = async (
    pay: (call: ReturnType<typeof oneCall>, attempt: Attempt) => Promise<unknown>,
  ) => {
    const call = oneCall();
    const writes = { count: 0 };
    await call.run(async (attempt) => {
      await pay(call, attempt);
      call.puts.push((send) => ((writes.count += 1), send()));
      await attempt.transaction('book', () => void call.ledger.push(`${writes.count}`));
    });
    return call.ledger;
  };
  expect(await writesBeforeBooking(({ charge }, attempt) => charge(attempt))).toEqual(['0']);
  expect(
    await writesBeforeBooking(({ charge }, attempt) =>
      charge(attempt).then(() => told(charge(attempt, 'bad', 'fee'))),
    ),
  ).toEqual(['1']);
});
