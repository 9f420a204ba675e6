import { createHash } from 'node:crypto';

import {
  type Attempt,
  IdempotencyService,
  type IdempotencyServiceOptions,
  type RunOnceOptions,
} from 'nestjs-distributed-lock';
import { ManualClock } from 'nestjs-distributed-lock/testing';

import { reportUnknownCommit } from '../../../../libs/distributed-lock/test/call-outcomes.js';
import { deferred } from '../../../support/deferred.js';
import {
  connectionTo,
  deliver,
  deliverTwice,
  dropRequest,
  dropResponse,
  sharedStore,
} from './faulty-store.js';
import { Declined, failing, Provider, RateLimited, told, WITH_KEYS } from './provider.js';
import { collectWarnings } from './warnings.js';

const UNFINISHED = 'IDEMPOTENCY_UNFINISHED';
const UNAVAILABLE = 'STORE_UNAVAILABLE';
const LEASE_MS = 30_000;

const warnings = collectWarnings();
let keys = 0;

function setUp(options: Partial<IdempotencyServiceOptions> = {}) {
  const clock = new ManualClock();
  const shared = sharedStore(clock);
  const key = `payment-${(keys += 1)}`;
  const replica = () => {
    const connection = connectionTo(shared);
    const calls = new IdempotencyService({ store: connection.store, clock, namespace: 'shop', ...options });
    const run = <T>(work: (attempt: Attempt) => Promise<T> | T, given: RunOnceOptions<T> = {}) =>
      calls.runOnce({ key, operation: key }, { waitMs: 0, ...given }, work);
    return { ...connection, calls, run };
  };
  const provider = new Provider();
  const charge = ({ step }: Attempt, card = 'visa', name = 'charge') =>
    step(name, { card }, provider.charge, WITH_KEYS);
  const first = replica();
  /** For a rerun that waits for its method to reach an earlier step. */
  const runPatiently = async (work: (attempt: Attempt) => Promise<unknown>) => {
    const outcome = told(first.run(work));
    await clock.advance(60_000);
    return outcome;
  };
  return { ...first, runPatiently, replica, clock, provider, charge };
}

describe('requests to the store', () => {
  it('are none more for a first attempt without steps', async () => {
    const { run, sent } = setUp();
    await run(() => 'done');
    expect(sent).toEqual(['claim', 'settle']);
  });

  it('are two for a step, and one that nobody waits for', async () => {
    const { run, sent, charge, clock } = setUp();
    await run((attempt) => charge(attempt));
    await clock.advance(0);
    expect(sent.filter((request) => request === 'put')).toHaveLength(3);
    expect(sent.slice(sent.indexOf('settle') + 1)).toHaveLength(1);
  });

  it('are shared by concurrent steps', async () => {
    const { run, sent, charge } = setUp();
    await run((attempt) =>
      Promise.all(Array.from({ length: 20 }, (_, i) => charge(attempt, 'visa', `item:${i}`))),
    );
    expect(sent.slice(0, sent.indexOf('settle'))).toEqual(['claim', 'open', 'put', 'put']);
  });
});

describe('a store that fails', () => {
  it.each([dropRequest, dropResponse])('before a step keeps its request from being sent', async (fault) => {
    const { run, puts, provider, charge, calls } = setUp();
    puts.push(fault);
    await expect(run((attempt) => charge(attempt))).rejects.toMatchObject({
      code: UNAVAILABLE,
      outcome: 'unknown',
    });
    expect([provider.keys, await calls.unfinished()]).toEqual([[], []]);
  });

  it('before a step keeps the method from paying by other means, since a rerun would send that step', async () => {
    const { run, puts, provider, charge } = setUp();
    const hiccup = failing();
    const pay = (attempt: Attempt) =>
      charge(attempt)
        .catch(() => charge(attempt, 'wallet', 'wallet'))
        .then(hiccup);
    puts.push(dropRequest);
    expect(await told(run(pay))).toBe(UNAVAILABLE);
    expect([await told(run(pay)), await told(run(pay))]).toEqual([UNFINISHED, 'ok']);
    expect(provider.charges).toEqual([{ card: 'visa' }]);
  });

  it('before a step keeps the call from completing without it', async () => {
    const { run, puts, provider, charge } = setUp();
    const pay = (attempt: Attempt) => charge(attempt).then(() => told(charge(attempt, 'amex', 'fee')));
    puts.push(deliver, deliver, dropRequest);
    expect([await told(run(pay)), await told(run(pay))]).toEqual([UNAVAILABLE, 'ok']);
    expect(provider.charges).toEqual([{ card: 'visa' }, { card: 'amex' }]);
  });

  it('before a step lets the method try that step again', async () => {
    const { run, puts, charge } = setUp();
    puts.push(dropRequest);
    expect(await run((attempt) => charge(attempt).catch(() => charge(attempt)))).toEqual({ id: 'ch1' });
  });

  it('before parallel steps lets the method try each of them again', async () => {
    const { run, puts, charge, provider } = setUp();
    const pay = (attempt: Attempt) => {
      const twice = (card: string) => charge(attempt, card, card).catch(() => charge(attempt, card, card));
      return Promise.all([twice('visa'), twice('amex')]);
    };
    puts.push(dropRequest);
    expect([await told(run(pay)), provider.charges.length]).toEqual(['ok', 2]);
  });

  it('after a step lets the method go on', async () => {
    const { run, puts, charge } = setUp();
    puts.push(deliver, dropRequest);
    expect(await run((attempt) => charge(attempt))).toEqual({ id: 'ch1' });
  });

  it('hides a refusal that it has not stored, since a rerun could still charge', async () => {
    const { run, puts, charge, provider } = setUp();
    provider.faults.push('rate-limit');
    puts.push(deliver, dropRequest, dropRequest);
    const swallowing = (attempt: Attempt) => charge(attempt).catch(() => 'declined');
    expect(await told(run(swallowing))).toBe(UNFINISHED);
    expect(await run(swallowing)).toEqual({ id: 'ch1' });
  });

  it.each([dropResponse, deliverTwice])(
    'never makes a takeover overwrite the steps that it has not seen',
    async (fault) => {
      const { run, puts, charge, provider } = setUp();
      const hiccup = failing();
      const pay = (attempt: Attempt) => charge(attempt).then(hiccup);
      await told(run(pay));
      puts.push(fault);
      await told(run(pay));
      expect([await told(run(pay)), provider.keys.length]).toEqual(['ok', 1]);
    },
  );
});

describe('a stale owner', () => {
  it('sends no request if its first write arrives after a successor has finished', async () => {
    const { run, puts, replica, charge, provider, clock, calls } = setUp();
    const [reached, resumed] = [deferred(), deferred()];
    puts.push((send) => (reached.resolve(), resumed.promise.then(send)));
    const stale = told(run((attempt) => charge(attempt)));
    await reached.promise;
    clock.block(2 * LEASE_MS);
    await replica().run((attempt) => charge(attempt), { onCrash: 'rerun' });
    resumed.resolve();
    await stale;
    expect([provider.keys.length, await calls.unfinished()]).toEqual([1, []]);
  });

  it('sends no request if it was paused after its write', async () => {
    const { run, puts, charge, provider, clock } = setUp();
    puts.push((send) => send().finally(() => clock.block(2 * LEASE_MS)));
    expect(await told(run((attempt) => charge(attempt)))).toBe('IDEMPOTENCY_LEASE_LOST');
    expect(provider.keys).toEqual([]);
  });

  it('keeps its own error as the cause, if a successor has the journal', async () => {
    const { run, replica, charge, clock } = setUp();
    const [charged, resumed] = [deferred(), deferred()];
    const stale = run(async (attempt) => {
      await charge(attempt);
      charged.resolve();
      await resumed.promise;
      throw new Error('stale write');
    }).catch((error: unknown) => error);
    await charged.promise;
    clock.block(2 * LEASE_MS);
    await told(replica().run(failing()));
    resumed.resolve();
    expect(await stale).toMatchObject({
      code: 'IDEMPOTENCY_LEASE_LOST',
      cause: { code: UNFINISHED, cause: { message: 'stale write' } },
    });
  });

  it('does not go on after a step whose result a successor has stored first', async () => {
    const { run, replica, provider, clock, charge } = setUp();
    const booked: string[] = [];
    const overtaken = async (input: object, key: string) => {
      clock.block(LEASE_MS);
      await told(replica().run((attempt) => charge(attempt).then(failing())));
      return provider.charge(input, key);
    };
    const pay = ({ step }: Attempt) =>
      step('charge', { card: 'visa' }, overtaken, WITH_KEYS).then(({ id }) => booked.push(id));
    expect([await told(run(pay)), booked]).toEqual(['IDEMPOTENCY_LEASE_LOST', []]);
  });

  it('leaves no unknown step if its attempt ends while that step is stored, as behind a timeout', async () => {
    const { run, puts, provider, clock, charge, calls } = setUp();
    puts.push((send) => new Promise<void>((resolve) => clock.schedule(2_000, resolve)).then(send));
    const timeout = new Promise<never>((_, reject) =>
      clock.schedule(1_000, () => reject(new Error('timeout'))),
    );
    const call = told(
      run((attempt) => charge(attempt), { around: (work) => Promise.race([work(), timeout]) }),
    );
    await clock.advance(3_000);
    await call;
    expect([provider.keys, await calls.unfinished()]).toEqual([[], []]);
  });

  it('cannot undo what an operator has decided', async () => {
    const { run, replica, clock } = setUp();
    const [sent, responded] = [deferred(), deferred()];
    const request = () => (sent.resolve(), responded.promise.then(() => Promise.reject(new Declined())));
    const pay = ({ step }: Attempt) =>
      step<object, string>('charge', {}, request, { ...WITH_KEYS, onUnknown: 'reject' });
    const stale = told(run(pay));
    await sent.promise;
    const other = replica();
    clock.block(2 * LEASE_MS);
    const [call] = await other.calls.unfinished();
    expect(await other.calls.resolveStep(call!, 'charge', { completed: 'ch1' })).toBe('resolved');
    responded.resolve();
    expect([await stale, await other.run(pay)]).toEqual(['IDEMPOTENCY_LEASE_LOST', 'ch1']);
  });

  it('begins no step after its attempt has ended, as behind a timeout', async () => {
    const { run, charge, provider } = setUp();
    const timedOut = deferred();
    let work!: Promise<string>;
    const around = (inner: () => Promise<unknown>) => (
      (work = told(inner())),
      Promise.reject(new Error('too slow'))
    );
    await told(run<unknown>((attempt) => timedOut.promise.then(() => charge(attempt)), { around }));
    timedOut.resolve();
    expect([await work, provider.keys]).toEqual(['IDEMPOTENCY_LEASE_LOST', []]);
  });
});

describe('a method that catches the error of a step', () => {
  it('can neither pay by other means nor complete while that step is unknown', async () => {
    const { run, charge, provider } = setUp();
    provider.faults.push('timeout', 'timeout');
    expect(
      await told(run((attempt) => charge(attempt).catch(() => charge(attempt, 'wallet', 'wallet')))),
    ).toBe(UNFINISHED);
    expect(await told(run((attempt) => charge(attempt).catch(() => 'failed')))).toBe(UNFINISHED);
    expect(provider.charges).toEqual([{ card: 'visa' }]);
  });

  it('may try that step again', async () => {
    const { run, charge, provider } = setUp();
    provider.faults.push('timeout');
    expect(await run((attempt) => charge(attempt).catch(() => charge(attempt)))).toEqual({ id: 'ch1' });
  });

  it.each([
    ['its class', { Declined: { type: Declined } }, true, []],
    ['a warning', undefined, false, ['REFUSAL_CLASS_UNKNOWN']],
  ])('gets a caught refusal again in a rerun, with %s', async (_, classes, keepsClass, warned) => {
    const { run, charge, provider } = setUp();
    const hiccup = failing();
    const caught: Error[] = [];
    const pay = (attempt: Attempt) =>
      charge(attempt, 'bad')
        .catch((error: Error) => (caught.push(error), charge(attempt, 'wallet', 'wallet')))
        .then(hiccup);
    expect([await told(run(pay, { classes })), await told(run(pay, { classes }))]).toEqual([
      UNFINISHED,
      'ok',
    ]);
    expect(caught[1]).toMatchObject({ message: 'declined', code: 'card_declined' });
    expect([caught[1] instanceof Declined, provider.keys.length]).toEqual([keepsClass, 2]);
    expect(warnings.filter((code) => code !== 'CALL_UNFINISHED')).toEqual(warned);
  });

  it('never gets the card charged after the wallet, even if a rerun throws the refusal', async () => {
    const { runPatiently, charge, provider } = setUp();
    provider.faults.push('rate-limit');
    const hiccup = failing();
    const pay = (attempt: Attempt) =>
      charge(attempt)
        .catch((error: unknown) => {
          if (!(error instanceof RateLimited)) throw error; // Its class is not registered.
          return charge(attempt, 'wallet', 'wallet');
        })
        .then(hiccup);
    for (let retry = 0; retry < 4; retry += 1) expect(await runPatiently(pay)).toBe(UNFINISHED);
    expect(provider.charges).toEqual([{ card: 'wallet' }]);
  });

  it('gets a refusal again that a step has followed, and does not skip that step after an operator has resolved it', async () => {
    const { runPatiently, charge, provider, calls } = setUp();
    provider.faults.push('rate-limit');
    const pay = (attempt: Attempt) =>
      charge(attempt).catch(async (error: unknown) => {
        await charge(attempt, 'wallet', 'wallet');
        throw error;
      });
    expect([await runPatiently(pay), await runPatiently(pay), provider.keys.length]).toEqual([
      UNFINISHED,
      UNFINISHED,
      2,
    ]);
    await calls.resolveStep((await calls.unfinished())[0]!, 'charge', 'no-effect');
    expect([await runPatiently(pay), provider.keys.length]).toEqual([UNFINISHED, 2]);
  });
});

describe('a call', () => {
  it('is listed as refused if a refusal follows a done step, and a retry tries only that step', async () => {
    const { run, charge, provider, calls } = setUp();
    let card = 'bad';
    const pay = (attempt: Attempt) => charge(attempt, 'visa', 'fee').then(() => charge(attempt, card));
    expect(await told(run(pay))).toBe(UNFINISHED);
    expect(await calls.unfinished()).toMatchObject([{ state: 'refused', step: 'charge' }]);
    card = 'amex';
    expect([await told(run(pay)), provider.keys.length]).toEqual(['ok', 3]);
  });

  it('is listed as refused if a parallel step is done after the refusal', async () => {
    const { run, charge, provider, calls } = setUp();
    provider.faults.push('rate-limit');
    const pay = async (attempt: Attempt) => {
      const first = charge(attempt);
      await Promise.all([first, attempt.step('fee', {}, () => told(first), WITH_KEYS)]);
    };
    expect(await told(run(pay))).toBe(UNFINISHED);
    expect(await calls.unfinished()).toMatchObject([{ reason: 'refused', step: 'charge' }]);
    expect([await told(run(pay)), provider.charges.length]).toEqual(['ok', 1]);
  });

  it('is not listed as refused if the refused step has succeeded since', async () => {
    const { run, charge, provider, calls } = setUp();
    provider.faults.push('rate-limit');
    const pay = (attempt: Attempt) =>
      charge(attempt)
        .catch(() => charge(attempt))
        .then(failing());
    expect(await told(run(pay))).toBe(UNFINISHED);
    expect(await calls.unfinished()).toMatchObject([{ reason: 'no-recover' }]);
  });

  it('counts as crashed after a refusal if one of its own commits has an unknown outcome', async () => {
    const { run, charge } = setUp();
    expect(await told(run((attempt) => charge(attempt, 'bad').finally(reportUnknownCommit)))).toBe(
      'card_declined',
    );
    expect(await run(({ takenOver }) => takenOver, { onCrash: 'rerun' })).toBe(true);
  });

  it('is no crash for the next call once it is declined, although its first attempt timed out', async () => {
    const { run, charge, provider } = setUp();
    provider.faults.push('timeout');
    for (const outcome of [UNFINISHED, 'card_declined'])
      expect(await told(run((attempt) => charge(attempt, 'bad')))).toBe(outcome);
    expect(await run(({ takenOver }) => takenOver)).toBe(false);
  });

  it('does not wait as refused if its fallback could not be stored', async () => {
    const { run, charge, puts, calls } = setUp();
    const pay = async (attempt: Attempt) => {
      await charge(attempt);
      await charge(attempt, 'bad', 'fee').catch(() => charge(attempt, 'wallet', 'wallet'));
    };
    puts.push(deliver, deliver, deliver, deliver, dropRequest);
    expect(await told(run(pay))).toBe(UNAVAILABLE);
    expect(await calls.unfinished()).toMatchObject([{ reason: 'no-recover' }]);
  });

  it('emits an event for each step that it sends or replays', async () => {
    const { run, charge, calls } = setUp();
    const events: unknown[] = [];
    calls.subscribe((event) => void (event.type === 'step' && events.push(event)));
    await told(run((attempt) => charge(attempt).then(failing())));
    await run((attempt) => charge(attempt));
    expect(events).toMatchObject([
      { step: 'charge', outcome: 'done', replayed: false },
      { step: 'charge', outcome: 'done', replayed: true },
    ]);
  });

  it('hashes a key that providers would reject as too long, and keeps room for its suffix', async () => {
    const { run, provider } = setUp();
    const [fitting, long] = ['k'.repeat(250), 'k'.repeat(251)];
    const pay = (name: string, key: string) =>
      told(run(({ step }) => step(name, { card: 'bad' }, provider.charge, { ...WITH_KEYS, key })));
    await pay('fee', fitting);
    await pay('charge', long);
    await pay('charge', long);
    const digest = createHash('sha256').update(long).digest('base64url');
    expect(provider.keys).toEqual([fitting, digest, `${digest}#2`]);
  });

  it('does not store the result of a step if only its characters fit, and not its bytes', async () => {
    const { run } = setUp();
    const pay = async ({ step }: Attempt) => void (await step('charge', {}, () => '€'.repeat(50), WITH_KEYS));
    await run(pay, { maxResultBytes: 100 });
    expect(warnings).toEqual(['STEP_RESULT_OMITTED']);
  });

  it('ends with a refusal whose message is no text', async () => {
    const { run, calls } = setUp();
    const refusal = Object.assign(new Declined(), { message: { de: 'abgelehnt' } });
    const pay = ({ step }: Attempt) => step('charge', {}, () => Promise.reject(refusal), WITH_KEYS);
    expect([await told(run(pay)), await calls.unfinished()]).toEqual(['card_declined', []]);
  });

  it('is resumed only after a done step, and is stopped if it skips one', async () => {
    const { run, charge, provider } = setUp();
    provider.faults.push('timeout');
    const seen: boolean[] = [];
    const pay = async (attempt: Attempt) => {
      if (seen.push(attempt.resumed) < 3) await charge(attempt).then(failing());
    };
    expect([await told(run(pay)), await told(run(pay)), await told(run(pay))]).toEqual([
      UNFINISHED,
      UNFINISHED,
      UNFINISHED,
    ]);
    expect(seen).toEqual([false, false, true]);
  });

  it('waits for the steps that it has not awaited, and fails with them', async () => {
    const { run, charge, provider } = setUp();
    expect(await told(run((attempt) => void charge(attempt, 'bad')))).toBe('card_declined');
    expect([await told(run((attempt) => void charge(attempt))), provider.charges.length]).toEqual(['ok', 1]);
  });

  it('needs an operator for a rerun if the result of its step could not be stored, and its key has expired', async () => {
    const { run, calls } = setUp();
    const huge = { id: 'ch1', body: 'x'.repeat(300_000) };
    const request = jest.fn((): { id: string } => huge);
    const hiccup = failing();
    const pay = ({ step }: Attempt) =>
      step('charge', {}, request, { ...WITH_KEYS, keyTtlMs: 0 }).then(({ id }) => (hiccup(), id));
    expect([await told(run(pay)), await told(run(pay))]).toEqual([UNFINISHED, 'IDEMPOTENCY_OUTCOME_UNKNOWN']);
    const [call] = await calls.unfinished();
    expect([call?.reason, warnings[0]]).toEqual(['result-omitted', 'STEP_RESULT_OMITTED']);
    await expect(calls.resolveStep(call!, 'charge', { completed: huge })).rejects.toThrow('cannot store');
    await calls.resolveStep(call!, 'charge', { completed: { id: 'ch1' } });
    expect([await run(pay), request.mock.calls.length]).toEqual(['ch1', 1]);
  });

  it('does not store an error as final once a step has begun', async () => {
    const { run, charge } = setUp();
    const hiccup = failing();
    const finalErrors = { describe: () => 'final', revive: () => new Error('final') };
    const pay = () => told(run((attempt) => charge(attempt).then(hiccup), { finalErrors }));
    expect([await pay(), await pay()]).toEqual([UNFINISHED, 'ok']);
  });

  it('does not trust a rate limit under a key that its version without steps may have sent', async () => {
    const { run, provider } = setUp();
    provider.faults.push('timeout', 'rate-limit');
    await told(run(({ idempotencyKey }) => provider.charge({}, idempotencyKey)));
    const pay = () =>
      told(
        run(({ step, idempotencyKey: key }) => step('charge', {}, provider.charge, { ...WITH_KEYS, key })),
      );
    expect([await pay(), await pay(), provider.charges.length]).toEqual([UNFINISHED, 'ok', 1]);
  });

  it("with onCrash 'reject' goes on after resolveStep()", async () => {
    const { run, charge, provider, calls } = setUp();
    provider.faults.push('timeout');
    const pay = () => told(run((attempt) => charge(attempt), { onCrash: 'reject' }));
    expect([await pay(), await pay()]).toEqual([UNFINISHED, 'IDEMPOTENCY_OUTCOME_UNKNOWN']);
    await calls.resolveStep((await calls.unfinished())[0]!, 'charge', { completed: { id: 'ch1' } });
    expect([await pay(), provider.keys.length]).toEqual(['ok', 1]);
  });

  it.each([['reject' as const], [() => 'rerun' as const]])(
    'without steps frees its record after an error, whatever onCrash says',
    async (onCrash) => {
      const { run } = setUp();
      expect([await told(run(failing(), { onCrash })), await told(run(() => 1, { onCrash }))]).toEqual([
        'connection terminated',
        'ok',
      ]);
    },
  );
});

describe('a step that is written wrongly', () => {
  const request = jest.fn();
  it.each<[string, (attempt: Attempt) => Promise<unknown>, string]>([
    ['no onUnknown', ({ step }) => step('charge', {}, request, {} as never), 'needs the option onUnknown'],
    [
      'no options',
      ({ step }) => step('charge', {}, request, undefined as never),
      'needs the option onUnknown',
    ],
    [
      'no input',
      ({ step }) => step('charge', request, WITH_KEYS as never, undefined as never),
      'write step(name, input',
    ],
    [
      'an input that is no data',
      ({ step }) => step('charge', { request }, request, WITH_KEYS),
      'can be compared',
    ],
    ['no name', ({ step }) => step('', {}, request, WITH_KEYS), 'must be a name'],
    [
      'a negative duration',
      ({ step }) => step('charge', {}, request, { ...WITH_KEYS, inFlightMs: -1 }),
      'inFlightMs',
    ],
    [
      'an input that cannot be read',
      ({ step }) =>
        step(
          'charge',
          Object.defineProperty({}, 'card', { enumerable: true, get: failing() }),
          request,
          WITH_KEYS,
        ),
      'but connection terminated',
    ],
    ['no work', ({ transaction }) => transaction('book', undefined as never), 'write transaction(name'],
    ['no database', ({ transaction }) => transaction('book', request), 'needs a guarded DataSource'],
  ])('is rejected before it runs: %s', async (_, work, advice) => {
    const { run, calls } = setUp();
    await expect(run(work)).rejects.toThrow(advice);
    expect([request.mock.calls, await calls.unfinished()]).toEqual([[], []]);
  });

  it('stays unknown if its look-up returns no verdict', async () => {
    const { run, provider, calls } = setUp();
    const onUnknown = () => ({ id: 'ch1' }) as never;
    const pay = ({ step }: Attempt) => step('charge', {}, provider.charge, { onUnknown, inFlightMs: 0 });
    provider.faults.push('timeout');
    await told(run(pay));
    await expect(run(pay)).rejects.toMatchObject({
      code: UNFINISHED,
      cause: { message: expect.stringContaining('The look-up in onUnknown must return') },
    });
    expect([provider.keys.length, await calls.unfinished()]).toMatchObject([1, [{ step: 'charge' }]]);
  });

  it('is rejected if its name is in use, or its method has returned', async () => {
    const { run, charge, provider } = setUp();
    const pay = async (attempt: Attempt) => {
      await charge(attempt);
      await expect(charge(attempt)).rejects.toThrow('name is in use');
      return () => charge(attempt, 'visa', 'late');
    };
    await expect((await run(pay))()).rejects.toThrow('not running');
    expect(provider.keys).toHaveLength(1);
  });
});
