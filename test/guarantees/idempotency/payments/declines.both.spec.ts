// A decline answers its own try: a duplicate that has waited for it is not charged, and a later try may pay. Two replicas
// charge through the official Stripe SDK. The duplicate always goes to the other replica.
import { once } from 'node:events';
import { createServer, type IncomingMessage, type ServerResponse } from 'node:http';
import type { AddressInfo } from 'node:net';
import { text } from 'node:stream/consumers';
import { setTimeout as sleep } from 'node:timers/promises';

import { Body, ConflictException, Controller, HttpException, Inject, Param, Post, Req } from '@nestjs/common';
import {
  aesGcmEncryption,
  CurrentAttempt,
  Idempotent,
  Locked,
  LockService,
  memoryStore,
  type Attempt,
  type IdempotencyStore,
} from 'nestjs-distributed-lock';
import { redisIdempotencyStore } from 'nestjs-distributed-lock/redis';
import Stripe from 'stripe';

import { HttpApp, type Adapter } from '../../../nest/idempotent/http-adapters.js';
import { deferred } from '../../../support/deferred.js';
import { until } from '../../../support/eventually.js';
import { describeOn, describeOnEachStore, type RecordPlace } from '../../../support/stores.js';

/** Stripe's payment intents. It replays the response for a known idempotency key, also a decline. */
class Provider {
  readonly funded = new Set<string>();
  charges = 0;
  requests = 0;
  /** If true, the next request gets a 429. */
  isLimited = false;
  gate: Promise<void> = Promise.resolve();
  readonly #responses = new Map<unknown, [number, object]>();
  readonly server = createServer((request, response) => void this.#serve(request, response));

  async #serve(request: IncomingMessage, response: ServerResponse) {
    const card = new URLSearchParams(await text(request)).get('payment_method')!;
    const key = request.headers['idempotency-key'];
    const [status, body] = this.#responses.get(key) ?? this.#charge(card);
    this.#responses.set(key, [status, body]);
    this.requests += 1;
    await this.gate;
    response.writeHead(status, { 'content-type': 'application/json' }).end(JSON.stringify(body));
  }

  #charge(card: string): [number, object] {
    if (card === 'pm_timeout') return [504, { error: { type: 'api_error' } }];
    if (this.isLimited) {
      this.isLimited = false;
      return [429, { error: { type: 'rate_limit_error', message: 'Too many requests' } }];
    }
    if (!this.funded.has(card)) return [402, { error: { type: 'card_error', code: 'card_declined' } }];
    return [200, { id: `pi_${(this.charges += 1)}` }];
  }
}

const isDecline = (error: unknown) => error instanceof Stripe.errors.StripeCardError;
const as402 = () => Promise.reject(new HttpException('Declined', 402));
const mapDecline = (error: Error) => (isDecline(error) ? as402() : Promise.reject(error));
const STEP = { onUnknown: 'rerun', keyTtlMs: 3_600_000, isStoredRefusal: isDecline } as const;

class Payments {
  @Inject(Stripe) stripe!: Stripe;

  charge = async (payment_method: string, idempotencyKey?: string) => {
    const intent = { amount: 500, currency: 'eur', payment_method, confirm: true };
    return (await this.stripe.paymentIntents.create(intent, idempotencyKey ? { idempotencyKey } : undefined))
      .id;
  };

  @Idempotent('step:<id>')
  async pay(id: string, card: string, @CurrentAttempt() attempt?: Attempt) {
    return attempt!.step('charge', card, this.charge, STEP);
  }

  @Idempotent('fallback:<id>')
  async payWithFallback(id: string, card: string, @CurrentAttempt() attempt?: Attempt) {
    const charge = (name: string) =>
      attempt!.step(name, name === 'main' ? 'pm_empty' : card, this.charge, STEP);
    return charge('main').catch(() => charge('fallback'));
  }

  @Idempotent('service:<id>')
  async payWithoutSteps(id: string, card: string) {
    return this.charge(card);
  }

  /** Only the provider's response shows the decline. */
  @Idempotent('own-error:<id>')
  async payWithOwnError(id: string, card: string) {
    return this.charge(card).catch(() => Promise.reject(new Error('No payment')));
  }

  /** Only the error shows the decline, because the requests of such a method are not watched. */
  @Idempotent('rerun:<id>', { onCrash: 'rerun' })
  async payWithRerun(id: string, card: string) {
    return this.charge(card);
  }

  @Idempotent('locked-service:<id>')
  @Locked('order:<id>')
  async payUnderLock(id: string, card: string) {
    return this.charge(card);
  }
}

@Controller(':id')
class Orders {
  @Inject(Payments) payments!: Payments;

  @Post('route')
  @Idempotent('route:<id>')
  async route(@Param('id') id: string, @Body('card') card: string) {
    return this.payments.charge(card).catch(as402);
  }

  @Post('locked')
  @Idempotent('locked:<id>')
  @Locked('order:<id>')
  async locked(@Param('id') id: string, @Body('card') card: string) {
    return this.payments.charge(card).catch(as402);
  }

  @Post('request')
  @Idempotent('request:<request.params.id>')
  async request(@Req() request: { body: { card: string } }) {
    return this.payments.charge(request.body.card).catch(as402);
  }

  @Post('step')
  async step(@Param('id') id: string, @Body('card') card: string) {
    return this.payments.pay(id, card).catch(as402);
  }

  @Post('fallback')
  async fallback(@Param('id') id: string, @Body('card') card: string) {
    return this.payments.payWithFallback(id, card).catch(as402);
  }

  @Post('service')
  async service(@Param('id') id: string, @Body('card') card: string) {
    return this.payments.payWithoutSteps(id, card).catch(mapDecline);
  }

  @Post('own-error')
  async ownError(@Param('id') id: string, @Body('card') card: string) {
    return this.payments.payWithOwnError(id, card).catch(as402);
  }

  @Post('rerun')
  async rerun(@Param('id') id: string, @Body('card') card: string) {
    return this.payments.payWithRerun(id, card).catch(mapDecline);
  }

  @Post('locked-service')
  async lockedService(@Param('id') id: string, @Body('card') card: string) {
    return this.payments.payUnderLock(id, card).catch(mapDecline);
  }

  @Post('route-with-step')
  @Idempotent('route-with-step:<id>')
  async routeWithStep(
    @Param('id') id: string,
    @Body('card') card: string,
    @CurrentAttempt() attempt: Attempt,
  ) {
    return attempt.step('charge', card, this.payments.charge, STEP).catch(as402);
  }

  @Post('try-in-body')
  @Idempotent('try-in-body:<tryId>')
  async tryInBody(@Body('tryId') tryId: string, @Body('card') card: string) {
    return this.payments.charge(card).catch(as402);
  }

  @Post('key-function')
  @Idempotent((id: string) => `key-function:${id}`)
  async keyFunction(@Param('id') id: string, @Body('card') card: string) {
    return this.payments.charge(card).catch(as402);
  }

  @Post('rejecting')
  @Idempotent('rejecting:<id>', { onCrash: 'reject' })
  async rejecting(@Param('id') id: string, @Body('card') card: string) {
    return this.payments.charge(card).catch(as402);
  }

  @Post('sold-out')
  @Idempotent('sold-out:<id>')
  async soldOut(@Param('id') id: string, @Body('card') card: string) {
    await this.payments.charge(card);
    throw new ConflictException();
  }
}

let orders = 0;

/** Two replicas, for the tests of the current block. */
function useReplicas(start: () => Promise<RecordPlace>, adapter: Adapter, options = {}) {
  const provider = new Provider();
  const replicas: { app: HttpApp; store: IdempotencyStore }[] = [];
  let records: RecordPlace;

  beforeAll(async () => {
    records = await start();
    await once(provider.server.listen(0, '127.0.0.1'), 'listening');
    const { port } = provider.server.address() as AddressInfo;
    const local = {
      host: '127.0.0.1',
      port,
      protocol: 'http',
      telemetry: false,
      maxNetworkRetries: 0,
    } as const;
    const providers = [Payments, { provide: Stripe, useValue: new Stripe('sk_test_mock', local) }];
    const url = records.place;
    const connect = () =>
      url?.startsWith('redis:')
        ? redisIdempotencyStore({ url, requirePersistence: false })
        : records.connect();
    for (const store of [connect(), connect()]) {
      const idempotency = { store, ...options };
      const locks = { store: memoryStore(), namespace: 'shop', idempotency };
      replicas.push({
        app: await HttpApp.start(adapter, { controllers: [Orders], providers, options: locks }),
        store,
      });
    }
  });
  afterAll(async () => {
    for (const { app } of replicas) await app.close();
    provider.server.closeAllConnections();
    await Promise.all([once(provider.server.close(), 'close'), records.stop()]);
  });
  beforeEach(() => {
    orders += 1;
    provider.funded.clear();
    provider.charges = provider.requests = 0;
  });
  afterEach(() => jest.restoreAllMocks());

  const pay = async (route: string, card = 'pm_first', replica = 0) =>
    (await replicas[replica]!.app.send(`/${orders}/${route}`, { body: { card, tryId: `${orders}` } })).status;

  /** The card is funded while the provider's last decline is on its way, so a request with a new key would pay. */
  async function doubleClick(route: string, requests = 1) {
    let held = deferred();
    provider.gate = held.promise;
    const before = provider.requests;
    const first = pay(route);
    for (let count = 1; ; count += 1) {
      await until('the provider has the request', () => provider.requests === before + count);
      if (count === requests) break;
      const { resolve } = held;
      provider.gate = (held = deferred()).promise;
      resolve();
    }
    provider.funded.add('pm_first');
    const read = jest.spyOn(replicas[1]!.store, 'read');
    const second = pay(route, 'pm_first', 1);
    await until('the duplicate waits', () => read.mock.calls.length > 0);
    held.resolve();
    return Promise.all([first, second]);
  }
  return { provider, replicas, pay, doubleClick };
}

function describeOwnTry({ provider, pay, doubleClick }: ReturnType<typeof useReplicas>, routes: string[]) {
  it.each(routes)('lets another card pay once: %s', async (route) => {
    provider.funded.add('pm_second');
    const statuses = [await pay(route), await pay(route, 'pm_second', 1), await pay(route, 'pm_second')];
    expect([statuses, provider.charges]).toEqual([[402, 201, 201], 1]);
  });

  it.each(routes)('goes to a duplicate that has waited, and lets a later try pay once: %s', async (route) => {
    expect([await doubleClick(route, route === 'fallback' ? 2 : 1), provider.charges]).toEqual([
      [402, 402],
      0,
    ]);
    expect([await Promise.all([pay(route), pay(route, 'pm_first', 1)]), provider.charges]).toEqual([
      [201, 201],
      1,
    ]);
  });
}

describeOnEachStore('an encrypted decline', (start) => {
  const encryption = aesGcmEncryption([Buffer.alloc(32, 1)]);
  const shop = useReplicas(start, 'Express', { encryption });
  const { provider, pay } = shop;
  describeOwnTry(shop, ['route', 'step', 'service']);

  it('does not go to the duplicate of a later try that has failed for another reason', async () => {
    expect(await pay('service')).toBe(402);
    await sleep(50); // The store counts the age of the decline in milliseconds.
    provider.isLimited = true;
    expect([await shop.doubleClick('service'), provider.charges]).toEqual([[500, 201], 1]);
  });
});

describe.each(['Express', 'Fastify'] as const)('on %s', (adapter) => {
  describeOn(['memory'], 'a decline', (start) => {
    const shop = useReplicas(start, adapter);
    const { provider, replicas, pay } = shop;
    describeOwnTry(shop, ['route', 'request', 'step', 'fallback', 'route-with-step']);
    describeOwnTry(shop, ['service', 'own-error', 'rerun']);

    it.each(['try-in-body', 'key-function', 'rejecting'])(
      'is replayed if the key may name one try: %s',
      async (route) => {
        expect(await pay(route)).toBe(402);
        provider.funded.add('pm_first');
        expect([await pay(route), provider.charges]).toEqual([402, 0]);
      },
    );

    it.each(['locked', 'locked-service'])(
      'goes to a duplicate that has waited for the same lock: %s',
      async (route) => {
        const { app, store } = replicas[0]!;
        const settle = jest.spyOn(store, 'settle');
        const lease = await app.nest.get(LockService).acquire(`order:${orders}`);
        const sent = [];
        for (const count of [1, 2]) {
          sent.push(pay(route));
          await until('the call has freed its record', () => settle.mock.calls.length === count);
        }
        await lease.release();
        expect([await Promise.all(sent), provider.requests]).toEqual([[402, 402], 1]);
      },
    );

    it('does not go to a new try that waits for the lock', async () => {
      const { app, store } = replicas[0]!;
      expect(await pay('locked-service')).toBe(402);
      provider.funded.add('pm_first');
      const settle = jest.spyOn(store, 'settle');
      const lease = await app.nest.get(LockService).acquire(`order:${orders}`);
      const sent = pay('locked-service');
      await until('the call has freed its record', () => settle.mock.calls.length === 1);
      await lease.release();
      expect([await sent, provider.charges]).toEqual([201, 1]);
    });

    it('lets a new try pay once, although the first command to delete it is lost', async () => {
      provider.funded.add('pm_second');
      expect(await pay('route')).toBe(402);
      const forget = jest
        .spyOn(replicas[0]!.store, 'forget')
        .mockRejectedValueOnce(new Error('connection lost'));
      expect([await pay('route', 'pm_second'), provider.charges, forget.mock.calls.length]).toEqual([
        201, 1, 2,
      ]);
    });

    it('is the only stored error that a new try passes', async () => {
      provider.funded.add('pm_first').add('pm_second');
      const statuses = [await pay('sold-out'), await pay('sold-out'), await pay('sold-out', 'pm_second')];
      expect([statuses, provider.charges]).toEqual([[409, 409, 422], 1]);
    });

    it('does not let another card pay a paid order', async () => {
      provider.funded.add('pm_first').add('pm_second');
      expect([await pay('route'), await pay('route', 'pm_second'), provider.charges]).toEqual([201, 422, 1]);
    });

    it('is not believed after a request without an answer, so the call stops', async () => {
      provider.funded.add('pm_second');
      const statuses = [await pay('route', 'pm_timeout'), await pay('route', 'pm_second')];
      expect([statuses, provider.charges]).toEqual([[402, 503], 0]);
    });

    it('costs an uncontended payment no command', async () => {
      provider.funded.add('pm_first');
      const spies = (['claim', 'read', 'settle', 'forget'] as const).map((name) =>
        jest.spyOn(replicas[0]!.store, name),
      );
      expect([await pay('route'), spies.map(({ mock }) => mock.calls.length)]).toEqual([201, [1, 0, 1, 0]]);
    });

    it('is not deleted by a command that arrives after the next try has paid', async () => {
      const { store } = replicas[0]!;
      const forget = jest.spyOn(store, 'forget');
      provider.funded.add('pm_second');
      expect([await pay('route'), await pay('route', 'pm_second')]).toEqual([402, 201]);
      expect(await store.forget(...forget.mock.calls[0]!)).toBe('absent');
      expect([await pay('route', 'pm_second'), provider.charges]).toEqual([201, 1]);
    });
  });
});
