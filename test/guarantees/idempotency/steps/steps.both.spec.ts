import { randomUUID } from 'node:crypto';

import { type Attempt, IdempotencyService, type StepOptions } from 'nestjs-distributed-lock';
import { redisIdempotencyStore } from 'nestjs-distributed-lock/redis';

import { describeOnEachStore, type RecordPlace } from '../../../support/stores.js';
import { Declined, failing, type Fault, Provider, told, WITH_KEYS } from './provider.js';
import { collectWarnings } from './warnings.js';

const UNFINISHED = 'IDEMPOTENCY_UNFINISHED';
const WAITS = 'IDEMPOTENCY_OUTCOME_UNKNOWN';

collectWarnings(); // step-rules.spec.ts tests the warnings

describeOnEachStore('a step', (start) => {
  let place: RecordPlace;
  let calls: IdempotencyService;
  let namespace: string;
  beforeAll(async () => void (place = await start()));
  afterAll(() => place.stop());
  const connect = () =>
    place.place?.startsWith('redis:')
      ? redisIdempotencyStore({ url: place.place, requirePersistence: false })
      : place.connect();
  beforeEach(() => {
    namespace = randomUUID();
    calls = new IdempotencyService({ store: connect(), namespace });
  });
  afterEach(() => calls.close());

  function setUp(faults: Fault[] = [], options: Partial<StepOptions<{ id: string }>> = {}, after = () => {}) {
    const provider = new Provider(...faults);
    const pay = (card = 'visa', amount = 100) =>
      calls.runOnce('payment:1', { fingerprint: card }, async ({ step }) => {
        const charge = await step('charge', { card, amount }, provider.charge, { ...WITH_KEYS, ...options });
        after();
        return charge;
      });
    const keys = () => provider.keys.map((key) => key.replace(`${namespace}:`, ''));
    return { provider, pay, keys };
  }

  it('is replayed once it is done, and its call is listed until then', async () => {
    const { provider, pay } = setUp([], {}, failing());
    await expect(pay()).rejects.toMatchObject({
      code: UNFINISHED,
      outcome: 'unknown',
      statusCode: 503,
      cause: { message: 'connection terminated' },
    });
    expect(await calls.unfinished()).toMatchObject([
      {
        key: 'payment:1',
        state: 'lapsed',
        reason: 'no-recover',
        steps: { charge: 'done' },
        lastError: 'Error: connection terminated',
      },
    ]);
    expect(await pay()).toEqual({ id: 'ch1' });
    expect(provider.keys).toHaveLength(1);
    expect(await calls.unfinished()).toEqual([]);
  });

  it('keeps its key through timeouts, and through the rate limit of a repeated request', async () => {
    const { provider, pay, keys } = setUp(['timeout', 'rate-limit', 'lost']);
    const outcomes = [await told(pay()), await told(pay()), await told(pay()), await told(pay())];
    expect(outcomes).toEqual([UNFINISHED, UNFINISHED, UNFINISHED, 'ok']);
    expect(keys()).toEqual(Array(4).fill('payment:1:charge'));
    expect(provider.charges).toHaveLength(1);
  });

  it('gets a new key and takes new input after each refusal, however many there are', async () => {
    const { provider, pay, keys } = setUp(['rate-limit']);
    expect(await told(pay())).toBe('too many requests');
    for (let i = 0; i < 6; i += 1) await expect(pay('bad')).rejects.toBeInstanceOf(Declined);
    expect(await calls.unfinished()).toEqual([]);
    provider.faults.push('timeout');
    expect([await told(pay('amex')), await told(pay('amex'))]).toEqual([UNFINISHED, 'ok']);
    expect(keys().slice(-3)).toEqual(['payment:1:charge#7', 'payment:1:charge#8', 'payment:1:charge#8']);
  });

  it('ends its call with a stored refusal of a repeated request, and frees the record', async () => {
    const { pay } = setUp(['timeout']);
    expect([await told(pay('bad')), await told(pay('bad'))]).toEqual([UNFINISHED, 'card_declined']);
    expect(await calls.inspect('payment:1')).toBeNull();
    expect(await told(pay('visa'))).toBe('ok');
  });

  it('stays unknown after a decline of a repeated request, without isStoredRefusal', async () => {
    const { pay } = setUp(['timeout'], { isStoredRefusal: undefined });
    expect([await told(pay('bad')), await told(pay('bad'))]).toEqual([UNFINISHED, UNFINISHED]);
    expect(await calls.unfinished()).toMatchObject([{ steps: { charge: 'unknown' } }]);
  });

  it('does not run for other arguments while its call is unfinished', async () => {
    const { provider, pay } = setUp(['timeout']);
    expect([await told(pay()), await told(pay('amex')), await told(pay())]).toEqual([
      UNFINISHED,
      UNFINISHED,
      'ok',
    ]);
    expect(provider.charges).toEqual([{ card: 'visa', amount: 100 }]);
  });

  it.each([
    ['done', [] as Fault[]],
    ['unknown', ['timeout'] as Fault[]],
  ])('that is %s waits for an operator if its input has changed, who can accept that', async (_, faults) => {
    const { provider, pay } = setUp(faults, {}, failing(1 - faults.length));
    await told(pay('visa', 100));
    expect([await told(pay('visa', 900)), await told(pay('visa', 100))]).toEqual([WAITS, WAITS]);
    expect(await calls.unfinished()).toMatchObject([
      { state: 'abandoned', reason: 'input-changed', step: 'charge' },
    ]);
    expect(await calls.resolveStep('payment:1', 'charge', { completed: { id: 'ch1' } })).toBe('resolved');
    expect(await pay('visa', 900)).toEqual({ id: 'ch1' });
    expect(provider.keys).toHaveLength(1);
  });

  it("with onUnknown 'reject' is sent once, until an operator says that it had no effect", async () => {
    const { provider, pay, keys } = setUp(['lost'], { onUnknown: 'reject' });
    expect([await told(pay()), await told(pay())]).toEqual([UNFINISHED, WAITS]);
    const [listed] = await calls.unfinished();
    expect(listed).toMatchObject({ state: 'abandoned', reason: 'unknown-step', stepKey: provider.keys[0] });
    expect(await calls.resolveStep(listed!, 'other', 'no-effect')).toBe('refused');
    expect(await calls.resolveStep(listed!, 'charge', 'no-effect')).toBe('resolved');
    expect(await calls.unfinished()).toEqual([]);
    expect(await told(pay('amex'))).toBe('ok');
    expect(keys()).toEqual(['payment:1:charge', 'payment:1:charge#2']);
  });

  it('is not resolved from a listing that is out of date', async () => {
    const { pay } = setUp(['timeout'], {}, failing());
    await told(pay());
    const [listed] = await calls.unfinished();
    await told(pay());
    expect(await calls.resolveStep(listed!, 'charge', 'no-effect')).toBe('refused');
    expect(await calls.unfinished()).toMatchObject([{ steps: { charge: 'done' } }]);
  });

  it('waits for an operator once the provider may have forgotten its key', async () => {
    const { provider, pay } = setUp(['timeout'], { keyTtlMs: 0 });
    expect([await told(pay()), await told(pay())]).toEqual([UNFINISHED, WAITS]);
    expect(provider.keys).toHaveLength(1);
  });

  it.each([
    ['a charge', 'timeout', 'visa', 0, 'ok', 1],
    ['a charge that may have been in flight', 'timeout', 'visa', 60_000, 'ok', 1],
    ['a decline', 'timeout', 'bad', 0, 'card_declined', 1],
    ['nothing', 'lost', 'visa', 0, 'ok', 2],
    ['nothing, too early', 'lost', 'visa', 60_000, UNFINISHED, 1],
  ] as const)('follows a look-up that finds %s', async (_, fault, card, inFlightMs, outcome, requests) => {
    const { provider, pay } = setUp([fault], { onUnknown: (key) => provider.lookUp(key), inFlightMs });
    expect([await told(pay(card)), await told(pay(card))]).toEqual([UNFINISHED, outcome]);
    expect(provider.keys).toHaveLength(requests);
  });

  it('asks isRefusal again after a look-up has ended the doubt', async () => {
    const { provider, pay } = setUp(['lost', 'rate-limit'], {
      onUnknown: (key) => provider.lookUp(key),
      inFlightMs: 0,
    });
    expect([await told(pay()), await told(pay())]).toEqual([UNFINISHED, 'too many requests']);
  });

  it('survives the loss of its record', async () => {
    const { provider, pay } = setUp([], {}, failing());
    await told(pay());
    const [{ id }] = (await calls.unfinished()) as [{ id: string }];
    await calls.store.forget(id, 5_000);
    expect([await told(pay('amex')), await told(pay())]).toEqual([UNFINISHED, 'ok']);
    expect(provider.keys).toHaveLength(1);
  });

  it('runs beside others, and only the one that failed is sent again', async () => {
    const provider = new Provider('timeout');
    const payAll = ({ step }: Attempt) =>
      Promise.all(
        [1, 2, 3, 4].map((amount) => step(`payout:${amount}`, { amount }, provider.charge, WITH_KEYS)),
      );
    expect(await told(calls.runOnce('payouts', {}, payAll))).toBe(UNFINISHED);
    expect(await calls.runOnce('payouts', {}, payAll)).toHaveLength(4);
    expect([provider.keys.length, provider.charges.length]).toEqual([5, 4]);
  });

  it('does not trust a rate limit after forget(), because its key was sent before', async () => {
    const { pay, keys } = setUp(['timeout', 'rate-limit']);
    await told(pay());
    await calls.forget('payment:1');
    expect([await told(pay()), await told(pay())]).toEqual([UNFINISHED, 'ok']);
    expect(keys()).toEqual(Array(3).fill('payment:1:charge'));
  });

  it('keeps its key after forget(), and is not sent again after resolve()', async () => {
    const { pay, keys } = setUp(['stored-500']);
    await told(pay());
    expect(await calls.forget('payment:1')).toBe('forgotten');
    expect(await calls.unfinished()).toEqual([]);
    expect(await told(pay())).toBe(UNFINISHED);
    expect(await calls.resolve('payment:1', { id: 'by hand' })).toBe('resolved');
    expect([await calls.unfinished(), await pay()]).toEqual([[], { id: 'by hand' }]);
    expect(keys()).toEqual(['payment:1:charge', 'payment:1:charge']);
  });
});
