import type { Attempt } from 'nestjs-distributed-lock';
import { ManualClock } from 'nestjs-distributed-lock/testing';

import { oneCall, RULES, UNFINISHED } from './one-call.js';
import { failing, RateLimited, told } from './provider.js';
import { timedCall } from './timed-call.js';
import { collectWarnings } from './warnings.js';

const warnings = collectWarnings();

describe('a rerun that passes over earlier work', () => {
  /**
   * Each row has a description, and the method's steps before and after a deploy. Names that begin with `tx` are
   * transactions. Each version fails once at its end.
   */
  const DEPLOYS = [
    ['a renamed step', 'charge', 'pay'],
    ['a renamed transaction', 'charge tx-book', 'charge tx-credit'],
    ['a transaction that this version lacks', 'tx-hold charge', 'charge tx-book'],
    ['a transaction in front', 'charge', 'tx-reserve charge'],
    ['an early return', 'charge', ''],
  ];
  async function deploy(before: string, after: string) {
    const call = timedCall();
    const version = (names: string) => async (attempt: Attempt) => {
      for (const name of names.split(' ').filter(Boolean))
        await (name.startsWith('tx') ? call.write(attempt, name) : call.charge(attempt, 'visa', name));
    };
    await call.run((attempt) => version(before)(attempt).then(failing()));
    const effects = () => [...call.ledger, ...call.provider.keys];
    const earlier = effects();
    const rerun = (names: string) => call.run(version(names));
    return { ...call, earlier, effects, rerun, told: await rerun(after) };
  }

  it.each(DEPLOYS)(
    'is stopped before anything runs, until the earlier code is back: %s',
    async (_, before, after) => {
      const { told, earlier, effects, rerun, reasons, service } = await deploy(before, after);
      expect([told, await rerun(after), await reasons()]).toEqual([UNFINISHED, UNFINISHED, ['step-missed']]);
      expect((await service.unfinished())[0]?.lastError).toContain('has passed over');
      expect([await rerun(before), effects(), await reasons()]).toEqual(['ok', earlier, []]);
    },
  );

  it('does not end a declined call whose reservation it does not know', async () => {
    const { run, charge, write, provider, reasons } = timedCall();
    provider.faults.push('lost');
    await run((attempt) => write(attempt, 'hold').then(() => charge(attempt, 'bad')));
    const rules = { ...RULES, isStoredRefusal: () => true };
    const rerun = () => run(({ step }) => step('charge', { card: 'bad' }, provider.charge, rules));
    expect([await rerun(), await rerun(), await reasons()]).toEqual([
      UNFINISHED,
      UNFINISHED,
      ['step-missed'],
    ]);
  });
});

describe('the same code finishes', () => {
  it('if one parallel branch is further than another', async () => {
    const { run, charge, write, ledger } = oneCall();
    const hiccup = failing();
    const pay = (attempt: Attempt) =>
      Promise.all(
        [
          charge(attempt, 'visa', 'a')
            .then(hiccup)
            .then(() => write(attempt, 'book a')),
          charge(attempt, 'visa', 'b')
            .then(() => write(attempt, 'book b'))
            .then(() => charge(attempt, 'visa', 'mail b')),
        ].map((branch) => branch.catch((error: Error) => error)),
      ).then((ends) => (ends[0] ? Promise.reject(new Error('a branch has failed')) : 'paid'));
    expect([await run(pay), await run(pay), ledger]).toEqual([UNFINISHED, 'ok', ['book b', 'book a']]);
  });

  it('if a done step has steps and transactions inside it', async () => {
    const { run, charge, write, ledger } = oneCall();
    const hiccup = failing();
    const pay = async (attempt: Attempt) => {
      await attempt.step('outer', {}, () => charge(attempt).then(() => write(attempt, 'inner')), RULES);
      hiccup();
      await write(attempt, 'book');
    };
    expect([await run(pay), await run(pay), ledger]).toEqual([UNFINISHED, 'ok', ['inner', 'book']]);
  });
});

describe('a done step whose result could not be stored', () => {
  const huge = { id: 'ch1', body: 'x'.repeat(300_000) };

  it("is fetched again under its key with 'rerun', and an error of that request is no refusal", async () => {
    const { run, write, ledger } = oneCall();
    const request = jest.fn((_: object, _key: string) => Promise.resolve(huge));
    request.mockResolvedValueOnce(huge).mockRejectedValueOnce(new RateLimited());
    const hiccup = failing();
    const pay = async (attempt: Attempt) => {
      const charge = await attempt.step('charge', {}, request, RULES).catch(() => undefined);
      hiccup();
      await write(attempt, charge ? `book ${charge.id}` : 'release');
    };
    expect([await run(pay), await run(pay), await run(pay), ledger]).toEqual([
      UNFINISHED,
      UNFINISHED,
      'ok',
      ['book ch1'],
    ]);
    expect(new Set(request.mock.calls.map(([, key]) => key)).size).toBe(1);
  });
});

it("a replica whose clock is ahead waits for inFlightMs by the store's clock", async () => {
  const { run, replica, key, provider, clock } = oneCall();
  const pay = ({ step }: Attempt) =>
    step('pay', {}, provider.charge, { onUnknown: provider.lookUp, inFlightMs: 10_000 });
  provider.faults.push('lost');
  await run(pay);
  const ahead = replica({ clock: new ManualClock(clock.wallMs() + 20_000) });
  const retry = () => told(ahead.runOnce(key, { fingerprint: 'first' }, pay));
  expect([await retry(), provider.keys.length]).toEqual([UNFINISHED, 1]);
  clock.block(10_000);
  expect([await retry(), provider.keys.length]).toEqual(['ok', 2]);
});

it('with an inFlightMs of 0, a retry in the same millisecond follows the look-up', async () => {
  const { run, provider, clock } = oneCall();
  const charge: typeof provider.charge = (input, key) => (clock.block(0.25), provider.charge(input, key));
  const pay = ({ step }: Attempt) => step('pay', {}, charge, { onUnknown: provider.lookUp, inFlightMs: 0 });
  provider.faults.push('lost');
  expect([await run(pay), await run(pay), provider.keys.length]).toEqual([UNFINISHED, 'ok', 2]);
});

it('inFlightMs counts from the failure of a request, also after a slow write of the journal', async () => {
  const { run, provider, clock, puts } = oneCall();
  puts.push((send) => (clock.block(900), send()));
  const pay = ({ step }: Attempt) =>
    step('pay', {}, provider.charge, { onUnknown: provider.lookUp, inFlightMs: 1_000 });
  provider.faults.push('lost');
  await run(pay);
  clock.block(999);
  expect([await run(pay), provider.keys.length]).toEqual([UNFINISHED, 1]);
  clock.block(1);
  expect([await run(pay), provider.keys.length]).toEqual(['ok', 2]);
});

it("'rerun' without keyTtlMs is rejected before the step is sent", async () => {
  const { run, provider } = oneCall();
  const outcome = await run(({ step }) => step('charge', {}, provider.charge, { onUnknown: 'rerun' }));
  expect([outcome, warnings, provider.keys]).toEqual(['LOCK_CONFIG_INVALID', [], []]);
});

it('an instance that a transaction returns is the same input in a rerun', async () => {
  class Reservation {
    amount = 100;
  }
  const { run, provider } = oneCall();
  provider.faults.push('timeout');
  const pay = async ({ step, transaction }: Attempt) =>
    step('charge', await transaction('reserve', () => new Reservation()), provider.charge, RULES);
  expect([await run(pay), await run(pay)]).toEqual([UNFINISHED, 'ok']);
});

it('a rerun that returns without its unknown step is reported at once', async () => {
  const { run, charge, provider, reasons } = oneCall();
  provider.faults.push('timeout');
  await run((attempt) => charge(attempt));
  expect([await run(async () => 'paid'), await reasons()]).toEqual([UNFINISHED, ['step-missed']]);
});

it.each([
  [999, 'ok', 2],
  [1_000, 'IDEMPOTENCY_OUTCOME_UNKNOWN', 1],
])(
  'the key of a done step that 0.5 has stored is as old as its call: after %i ms',
  async (ageMs, outcome, requests) => {
    const { run, clock, rewriteEntry } = oneCall();
    const [keys, book] = [[] as string[], failing()];
    const request = (_: object, key: string) => (keys.push(key), 'x'.repeat(300_000));
    const pay = ({ step }: Attempt) => step('charge', {}, request, { ...RULES, keyTtlMs: 1_000 }).then(book);
    await run(pay);
    await rewriteEntry((body) => body.replace(/"firstSentAtMs":\d+,/, ''));
    clock.block(ageMs);
    expect([await run(pay), keys.length]).toEqual([outcome, requests]);
  },
);

describe('the result of a transaction that could not be stored', () => {
  it('stops a rerun only if that reads it', async () => {
    const { run, ledger } = oneCall();
    const errors: string[] = [];
    const book = ({ transaction }: Attempt) =>
      transaction('book', () => ({ id: ledger.push('book'), body: 'x'.repeat(300_000) }));
    await run((attempt) => book(attempt).then(failing()));
    const reading = (attempt: Attempt) =>
      book(attempt)
        .then(({ id }) => id)
        .catch(({ message }: Error) => errors.push(message));
    expect([await run(reading), ledger]).toEqual(['ok', ['book']]);
    expect(errors).toEqual([expect.stringContaining('"book" was committed by an earlier attempt')]);
  });
});

it('the copy of a result says what it lacks, if the caller reads that after the call', async () => {
  const { run, service, key } = oneCall();
  const charge = ({ step }: Attempt) =>
    step('charge', {}, () => ({ id: 'ch1', refund: () => 'refunded' }), RULES);
  await run((attempt) => charge(attempt).then(failing()));
  const result = await service.runOnce(key, { fingerprint: 'first' }, async (attempt) => {
    const copy = await charge(attempt);
    return () => copy.refund();
  });
  expect(result).toThrow(/was run again, and only the data of the result of its step "charge" is stored/);
});
