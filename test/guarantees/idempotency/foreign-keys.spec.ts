import { AsyncLocalStorage } from 'node:async_hooks';

import { Injectable, type INestApplicationContext } from '@nestjs/common';
import { Test } from '@nestjs/testing';
import { DistributedLockModule, Idempotent, IdempotencyKey, Locked } from 'nestjs-distributed-lock';
import { redisIdempotencyStore, redisStore } from 'nestjs-distributed-lock/redis';
import PQueue from 'p-queue-9';

import { describeWithServers, startRedis, type RedisServer } from '../../support/servers/index.js';

const PAYOUTS = 20;

/** As payment providers do: a key that was seen before gets the charge that it made. */
class PaymentProvider {
  readonly charges = new Map<string | undefined, string>();

  charge(payout: string, idempotencyKey: string | undefined): string {
    const charge = this.charges.get(idempotencyKey) ?? `charge of ${payout}`;
    this.charges.set(idempotencyKey, charge);
    return charge;
  }
}

/** A limit in front of a provider. Its first jobs wait for the last one to be queued, so they start all the others. */
class Limiter {
  readonly provider = new PaymentProvider();
  readonly #queue: PQueue;
  readonly #allQueued: Promise<void>;

  constructor(concurrency: number) {
    const queue = (this.#queue = new PQueue({ concurrency }));
    this.#allQueued = new Promise((resolve) => {
      queue.on('add', () => queue.size + queue.pending === PAYOUTS && resolve());
    });
  }

  add(job: () => string): Promise<string> {
    return this.#queue.add(() => this.#allQueued.then(job));
  }
}

const keyOfChain = new AsyncLocalStorage<string | undefined>();

@Injectable()
class Payouts {
  limiter = new Limiter(1);

  @Idempotent('payout:<id>')
  @Locked('invoice:<id>')
  async pay(id: string, @IdempotencyKey() key?: string): Promise<string> {
    const { limiter } = this;
    return limiter.add(() => limiter.provider.charge(id, key));
  }

  /** The control: it takes its key from the async context. */
  @Idempotent('guessed:<id>')
  @Locked('invoice:<id>')
  async payWithKeyOfChain(id: string, @IdempotencyKey() key?: string): Promise<string> {
    const { limiter } = this;
    const charge = (): string => limiter.provider.charge(id, keyOfChain.getStore());
    return keyOfChain.run(key, () => limiter.add(charge));
  }
}

describeWithServers(['redis'], '20 payouts behind a queue with a limit', () => {
  let server: RedisServer;
  let app: INestApplicationContext;
  let payouts: Payouts;

  beforeAll(async () => {
    server = await startRedis();
    const { url } = server;
    const idempotency = { store: redisIdempotencyStore({ url }) };
    const imports = [DistributedLockModule.forRoot({ store: redisStore({ url }), idempotency })];
    app = await Test.createTestingModule({ imports, providers: [Payouts] }).compile();
    await app.init();
    payouts = app.get(Payouts);
  });
  afterAll(async () => {
    await app.close();
    await server.stop();
  });

  describe.each([5, 1])('of %i at once', (concurrency) => {
    const ids = Array.from({ length: PAYOUTS }, (_, i) => `${concurrency}-${i}`);
    const own = ids.map((id) => `charge of ${id}`);

    it('are all charged, each under its own key, and none gets the charge of another', async () => {
      payouts.limiter = new Limiter(concurrency);
      expect(await Promise.all(ids.map((id) => payouts.pay(id)))).toEqual(own);
      const { charges } = payouts.limiter.provider;
      expect(new Map(charges)).toEqual(new Map(ids.map((id, i) => [`payout:${id}`, own[i]])));
    });

    it('are mostly not charged where the job reads the key from its async context: that is another one’s', async () => {
      payouts.limiter = new Limiter(concurrency);
      const results = await Promise.all(ids.map((id) => payouts.payWithKeyOfChain(id)));
      expect(payouts.limiter.provider.charges.size).toBe(concurrency);
      expect(results.filter((result, i) => result !== own[i])).toHaveLength(PAYOUTS - concurrency);
    });
  });
});
