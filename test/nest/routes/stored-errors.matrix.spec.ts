import { Controller, HttpException, Inject, Post, Res } from '@nestjs/common';
import { IdempotencyService, Locked, LockService } from 'nestjs-distributed-lock';
import { LockTesting } from 'nestjs-distributed-lock/testing';

import { type AnyResponse, Calls } from '../idempotent/http-adapters.js';
import { Applications, OF_ANN } from './applications.js';

function fail(status: number, cause?: unknown): never {
  throw new HttpException('Try again', status, { cause });
}

describe('an error of onBusy', () => {
  const apps = new Applications('Express');

  type Work = (locks: LockService, stock: Stock, status: number) => Promise<unknown>;
  class Stock {
    @Locked('stock', { waitMs: 0, onBusy: (_, status: number) => fail(status) })
    async reserve(_status: number) {}
  }
  const STYLES: Record<string, Work> = {
    'thrown under @Locked': (_, stock, status) => stock.reserve(status),
    'rejected under withLock()': (locks, _, status) =>
      locks.withLock('stock', { waitMs: 0, onBusy: async () => fail(status) }, () => undefined),
    'the cause of another error': (_, stock, status) =>
      stock.reserve(500).catch((cause) => fail(status, cause)),
  };

  /** Sends two keys while the lock is busy, and retries the first when it is free. */
  async function outcomeOf(work: Work, status: number, decorator: MethodDecorator = () => undefined) {
    const path = '/orders';
    @Controller()
    class Orders {
      @Inject(LockService) locks!: LockService;
      @Inject(Stock) stock!: Stock;

      @Post(path)
      @decorator
      async create() {
        await work(this.locks, this.stock, status);
      }
    }
    const app = await apps.start([Orders], { providers: [Stock] });
    const release = await LockTesting.holdElsewhere('stock');
    for (const key of ['k', 'other']) expect((await app.send(path, { ...OF_ANN, key })).status).toBe(status);
    await release();
    return { retry: (await app.send(path, OF_ANN)).status, codes: apps.codes };
  }

  describe.each(Object.entries(STYLES))('that is %s', (_, work) => {
    it('stays stored as a 409, and warns once', async () => {
      expect(await outcomeOf(work, 409)).toEqual({ retry: 409, codes: ['ERROR_STORED'] });
    });

    it.each([429, 503])('lets the retry run as a %i, which the warning advises', async (status) => {
      expect(await outcomeOf(work, status)).toEqual({ retry: 201, codes: [] });
    });
  });

  it("is not stored if the lock is the route's own", async () => {
    const locked = Locked('stock', { waitMs: 0, onBusy: () => fail(409) }) as MethodDecorator;
    expect(await outcomeOf(async () => undefined, 409, locked)).toEqual({ retry: 201, codes: [] });
  });

  it('is not blamed for an unrelated conflict', async () => {
    const work: Work = (_, stock) => stock.reserve(409).catch(() => fail(409));
    expect(await outcomeOf(work, 409)).toEqual({ retry: 409, codes: [] });
  });

  it('warns outside a route too, if finalErrors stores it', async () => {
    const { nest } = await apps.start([], { providers: [Stock] });
    await LockTesting.holdElsewhere('stock');
    const finalErrors = { describe: String, revive: () => new Error('replayed') };
    const call = nest
      .get(IdempotencyService)
      .runOnce('order', { finalErrors }, () => nest.get(Stock).reserve(429));
    await expect(call).rejects.toThrow('Try again');
    expect(apps.codes).toEqual(['ERROR_STORED']);
  });
});

describe.each(['Express', 'Fastify'] as const)('a status that a handler chooses, on %s', (adapter) => {
  const apps = new Applications(adapter);

  it.each([
    { status: 429, isThrown: false, runs: 2, codes: ['ERROR_STORED'] },
    { status: 503, isThrown: false, runs: 2, codes: ['ERROR_STORED'] },
    { status: 402, isThrown: false, runs: 2, codes: [] },
    { status: 503, isThrown: true, runs: 4, codes: [] },
  ])(
    'warns once only if it invites a retry and is replayed: %j',
    async ({ status, isThrown, runs, codes }) => {
      @Controller()
      class Mails {
        @Inject(Calls) calls!: Calls;

        @Post()
        async send(@Res({ passthrough: true }) response: AnyResponse) {
          const body = await this.calls.run({ error: 'later' });
          if (isThrown) throw new HttpException(body, status);
          response.status(status);
          return body;
        }
      }
      const app = await apps.start([Mails]);
      const response = { status, text: '{"error":"later"}' };
      for (const key of ['a', 'b'])
        expect(await app.twice('/', { ...OF_ANN, key })).toMatchObject([response, response]);
      expect([app.calls.count, apps.codes]).toEqual([runs, codes]);
    },
  );
});
