// A throw after a request that got no answer counts as a crash, because the provider may have charged.

import { once } from 'node:events';
import { request } from 'node:http';
import { createRequire } from 'node:module';

import type { IdempotentOptions } from 'nestjs-distributed-lock';
import Stripe from 'stripe';

import { warningsIn } from '../../../libs/distributed-lock/test/spied-warnings.js';
import { type Answer, PaymentProvider } from '../../support/payment-provider.js';
import { freePort } from '../../support/servers/free-port.js';
import { describeOn, describeOnEachStore } from '../../support/stores.js';
import { outcomeOf, Replicas, STOPPED } from './crashing-replicas.js';

const { encryption } = createRequire(__filename)('../operations/reversing-encryption.cjs');

let provider: PaymentProvider;
beforeAll(async () => (provider = await PaymentProvider.start()));
afterAll(() => provider.stop());

interface Sent {
  readonly method?: string;
  readonly path?: string;
  readonly port?: number;
  readonly headers?: Record<string, string>;
}

function requireSuccess(status: number) {
  if (status >= 300) throw new Error(`status ${status}`);
  return 'paid';
}

async function withFetch({ method = 'POST', path = '/charges', port = provider.port, headers }: Sent = {}) {
  const signal = provider.hangSignal();
  const response = await fetch(`http://127.0.0.1:${port}${path}`, { method, headers, signal });
  await response.text();
  return requireSuccess(response.status);
}

async function withHttp({ method = 'POST', path = '/charges', port = provider.port, headers }: Sent = {}) {
  const sent = request({ host: '127.0.0.1', port, method, path, headers, signal: provider.hangSignal() });
  const [response] = await once(sent.end(), 'response');
  await once(response.resume(), 'end');
  return requireSuccess(response.statusCode);
}

async function withStripe(options: Stripe.RequestOptions = {}, config: object = {}) {
  const address = { host: '127.0.0.1', port: provider.port, protocol: 'http' } as const;
  const stripe = new Stripe('sk_test_local', {
    ...address,
    maxNetworkRetries: 0,
    telemetry: false,
    ...config,
  });
  await stripe.paymentIntents.create({ amount: 100, currency: 'eur' }, options);
  return 'paid';
}

/** The SDK repeats a request once if its connection is reset, even without retries. */
const CLIENTS: readonly (readonly [string, () => Promise<string>, Answer[]])[] = [
  ['fetch()', () => withFetch(), ['hang']],
  ['node:http', () => withHttp(), ['hang']],
  ["Stripe's SDK", () => withStripe(), ['reset', 'reset']],
];

describeOnEachStore('A throw after a request without an answer', (start) => {
  const replicas = new Replicas(start);

  describe.each([
    ['without encryption', {}],
    ['with encryption', { encryption }],
  ])('%s', (_, idempotency) => {
    it.each(CLIENTS)('stops the call, and says why, with %s', async (_, charge, answers) => {
      const [owner, next] = [await replicas.boot({ idempotency }), await replicas.boot({ idempotency })];
      provider.plan(...answers);
      await owner.pay(charge);
      await owner.calls.unfinished(); // It waits for the note.

      expect(await next.pay(charge)).toBe(STOPPED);
      expect(provider.requests).toHaveLength(answers.length);
      const cause = `POST ${provider.origin} got no answer. `;
      expect(await next.calls.unfinished()).toMatchObject([
        {
          key: 'payment:1',
          reason: 'crashed',
          locks: ['invoice:1'],
          lastError: expect.stringContaining(cause),
        },
      ]);
      expect(warningsIn(replicas.errors, 'CALL_STOPPED')).toEqual([expect.stringContaining(cause)]);
    });
  });

  it('names each host without an answer, and is not settled with the calls of only one of them', async () => {
    const { pay, calls } = await replicas.boot();
    const analytics = await PaymentProvider.start();
    const { origin } = analytics;
    try {
      const track = () => withFetch({ port: analytics.port }).catch(() => undefined);
      analytics.plan(502, 502);
      provider.plan('hang');
      await pay(() => track().then(() => Promise.reject(new Error('declined'))), 'declined');
      await pay(() => track().then(() => withFetch()), 'charged');
    } finally {
      await analytics.stop();
    }

    const causes = (await calls.unfinished()).map(({ lastError }) => lastError!.split('. ')[0]);
    expect(causes).toEqual([
      `POST ${origin} got no answer`,
      `POST ${origin} and POST ${provider.origin} are unanswered`,
    ]);
  });

  it('costs a call whose request is answered no command', async () => {
    const { pay, sent } = await replicas.boot();
    await pay(() => 'paid', 'first');
    const commandsOf = async (work: () => unknown, id: string) => {
      sent.length = 0;
      await pay(work, id);
      return [...sent];
    };
    provider.plan();
    expect(await commandsOf(withFetch, 'with')).toEqual(['claim', 'settle']);
    expect(await commandsOf(() => 'paid', 'without')).toEqual(['claim', 'settle']);
  });
});

describeOn(['memory'], 'The retry of a call that has thrown', (start) => {
  const replicas = new Replicas(start);
  const fail = () => Promise.reject(new Error('failed'));
  const ignored = (sent: Promise<unknown>) => sent.catch(() => undefined);

  async function retryAfter(answers: Answer[], work: () => unknown, call?: IdempotentOptions) {
    const { pay } = await replicas.boot({ call });
    provider.plan(...answers);
    await pay(work);
    return pay(() => 'ran');
  }

  describe.each([
    ['fetch()', withFetch],
    ['node:http', withHttp],
  ])('with %s', (_, send) => {
    it.each<[Answer, string]>([
      ['hang', STOPPED],
      ['reset', STOPPED],
      ['half a body', STOPPED],
      [502, STOPPED],
      [504, STOPPED],
      [402, 'ran'],
      [429, 'ran'],
      [500, 'ran'],
      [503, 'ran'],
    ])('after the answer %s gets %s', async (answer, outcome) => {
      expect(await retryAfter([answer], () => send())).toBe(outcome);
    });

    it.each<[Sent, string]>([
      [{ method: 'PATCH' }, STOPPED],
      [{ method: 'GET' }, 'ran'],
      [{ method: 'PUT' }, 'ran'],
      [{ method: 'DELETE' }, 'ran'],
      [{ path: '/orders/_search?size=1' }, 'ran'],
      [{ path: '/oauth/token' }, 'ran'],
      [{ path: '/charges?next=/search' }, STOPPED],
      [{ headers: { 'Idempotency-Key': 'order-1' } }, 'ran'],
      [{ headers: { 'PayPal-Request-Id': 'order-1' } }, 'ran'],
      [{ headers: { 'X-Amz-Target': 'DynamoDB_20120810.GetItem' } }, 'ran'],
      [{ headers: { 'X-Amz-Target': 'DynamoDB_20120810.PutItem' } }, STOPPED],
    ])('after the unanswered request %j gets %s', async (sent, outcome) => {
      expect(await retryAfter(['reset'], () => send(sent))).toBe(outcome);
      expect(provider.requests).toHaveLength(1);
    });

    it('runs if the connection was refused', async () => {
      const port = await freePort();
      expect(await retryAfter([], () => send({ port }))).toBe('ran');
    });

    it.each<[Answer, string]>([
      [200, 'ran'],
      [402, 'ran'],
      [409, STOPPED],
      [500, STOPPED],
    ])("after the work's own retry was answered with %s gets %s", async (answer, outcome) => {
      const work = () => ignored(send().catch(() => send())).then(fail);
      expect(await retryAfter(['reset', answer], work)).toBe(outcome);
    });

    it('stops if only a request to another path was answered', async () => {
      const work = () => send().catch(() => send({ path: '/audit' }).then(fail));
      expect(await retryAfter(['reset'], work)).toBe(STOPPED);
    });

    it('is replayed if the work has caught the failure', async () => {
      expect(await retryAfter(['reset'], () => send().catch(() => 'pending'))).toBe('pending');
    });

    it('runs if the request belongs to a concurrent call', async () => {
      const { pay } = await replicas.boot();
      provider.plan('reset');
      const other = pay(() => send(), 'other');
      await pay(() => other.then(fail));
      expect([await pay(() => 'ran'), await pay(() => 'ran', 'other')]).toEqual(['ran', STOPPED]);
    });
  });

  it.each([
    [999, 'ran'],
    [1_000, STOPPED],
  ])('while a request has been open for %i ms gets %s', async (openMs, outcome) => {
    const { pay, clock } = await replicas.boot();
    provider.plan('hang');
    await pay(async () => {
      const hanging = provider.hangSignal();
      void ignored(fetch(provider.origin, { method: 'POST' }));
      await once(hanging, 'abort');
      await clock.advance(openMs);
      return fail();
    });
    expect(await pay(() => 'ran')).toBe(outcome);
  });

  it.each([
    ['makes up a key', STOPPED, {}],
    ["sends the program's key", 'ran', { idempotencyKey: 'order-1' }],
  ])("if Stripe's SDK %s gets %s", async (_, outcome, options) => {
    const work = () => withStripe(options, { maxNetworkRetries: 1 });
    expect(await retryAfter(['reset', 'reset'], work)).toBe(outcome);
  });

  it("stops if Stripe's SDK has timed out", async () => {
    expect(await retryAfter(['hang'], () => withStripe({ timeout: 1_000 }))).toBe(STOPPED);
  });

  it("runs with onCrash: 'rerun'", async () => {
    expect(await retryAfter(['reset'], withFetch, { onCrash: 'rerun' })).toBe('ran');
  });

  it('gets a stored final error', async () => {
    const finalErrors = { describe: () => 'gave up', revive: () => new Error('gave up') };
    expect(await retryAfter(['reset'], withFetch, { finalErrors })).toBe('gave up');
  });

  it('asks an onCrash function, without using up maxAttempts', async () => {
    const onCrash = jest.fn(() => 'rerun' as const);
    const { pay } = await replicas.boot({ call: { onCrash, maxAttempts: 2 } });
    provider.plan('reset', 'reset', 'reset', 'reset');
    for (let i = 0; i < 4; i += 1) await pay(withFetch);
    expect(await pay(withFetch)).toBe('paid');
    expect(onCrash).toHaveBeenCalledTimes(4);
  });

  it('runs if the work has read its idempotencyKey', async () => {
    const { calls } = await replicas.boot();
    provider.plan('reset');
    const pay = () =>
      calls.runOnce('payout:1', {}, ({ idempotencyKey }) =>
        withFetch({ path: `/pay?key=${idempotencyKey}` }),
      );
    await ignored(pay());
    expect(await pay()).toBe('paid');
  });

  it('continues its steps', async () => {
    const { calls } = await replicas.boot();
    provider.plan('reset');
    const options = { onUnknown: 'rerun', keyTtlMs: 3_600_000 } as const;
    const pay = () =>
      calls.runOnce('payout:1', {}, ({ step }) => step('pay', {}, () => withFetch(), options));
    await ignored(pay());
    expect(await pay()).toBe('paid');
  });

  it('runs if the request belongs to a nested call that may be repeated', async () => {
    const { pay, calls } = await replicas.boot();
    provider.plan('reset');
    const work = () => calls.runOnce('rate:1', { onCrash: 'rerun' }, () => withFetch());
    expect(await outcomeOf(pay(work))).not.toBe('paid');
    expect(await pay(work)).toBe('paid');
  });

  it.each([
    (origin: string) => `request to ${origin}/hooks/s3cret?token=s3cret failed`,
    (origin: string) => `request to ${origin.replace('//', '//anna:s3cret@')}/hooks failed`,
    () => 'POST /hooks/s3cret?token=s3cret has timed out',
  ])('is listed without the path of the request, although the error has it (%#)', async (messageOf) => {
    const { pay, calls } = await replicas.boot();
    provider.plan('reset');
    const error = new Error(messageOf(provider.origin));
    await pay(() => withFetch({ path: '/hooks/s3cret?token=s3cret' }).catch(() => Promise.reject(error)));
    const shown = JSON.stringify([await calls.unfinished(), warningsIn(replicas.errors, 'CALL_STOPPED')]);
    expect(shown).toContain(`POST ${provider.origin} got no answer`);
    expect(shown).not.toContain('s3cret');
  });
});
