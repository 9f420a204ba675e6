// A request that has waited out an outage must not overwrite what its client has sent since it gave up.
import { Body, Controller, Inject, Post, type ExecutionContext } from '@nestjs/common';
import { Idempotent, Locked, memoryIdempotencyStore, memoryStore } from 'nestjs-distributed-lock';
import { ManualClock } from 'nestjs-distributed-lock/testing';
import { finalize } from 'rxjs';

import { HttpApp } from '../../nest/idempotent/http-adapters.js';
import { until } from '../../support/eventually.js';
import { Opened } from '../../support/opened.js';

const opened = new Opened();
let limits: number[];

class Cards {
  @Idempotent('limit:<limit>')
  async setLimit(limit: number) {
    limits.push(limit);
  }
}

@Controller()
class Routes {
  @Inject(Cards) cards!: Cards;

  @Post('own')
  @Idempotent({ caller: 'anybody' })
  async own(@Body('limit') limit: number) {
    limits.push(limit);
  }

  @Post('locked')
  @Idempotent({ caller: 'anybody' })
  @Locked('card')
  async locked(@Body('limit') limit: number) {
    limits.push(limit);
  }

  @Post('service')
  async service(@Body('limit') limit: number) {
    await this.cards.setLimit(limit);
  }
}

describe.each(['Express', 'Fastify'] as const)('a request in an outage, on %s', (adapter) => {
  /** Sends a request while one of the stores refuses connections, and resolves when its handler has ended. */
  async function send(path: string, { down = 'records', forMs = 8_000, hangsUp = true }) {
    limits = [];
    const clock = new ManualClock();
    const [store, records] = [memoryStore({ clock }), memoryIdempotencyStore({ clock })];
    const seen = { isClosed: false, hasEnded: false };
    function watch(context: ExecutionContext) {
      const response = context.switchToHttp().getResponse();
      (response.raw ?? response).once('close', () => (seen.isClosed = true));
      return true;
    }
    const app = await HttpApp.start(adapter, {
      controllers: [Routes],
      providers: [Cards],
      options: {
        store,
        clock,
        defaults: { outageWaitMs: 20_000 },
        idempotency: { store: records, defaults: { outageWaitMs: 20_000 } },
      },
      configure: (nest) =>
        nest.useGlobalGuards({ canActivate: watch }).useGlobalInterceptors({
          intercept: (_, next) => next.handle().pipe(finalize(() => (seen.hasEnded = true))),
        }),
    });
    opened.atEnd(() => app.close());
    const command = down === 'records' ? jest.spyOn(records, 'claim') : jest.spyOn(store, 'tryAcquire');
    command.mockRejectedValue(new Error('connection refused'));
    const client = new AbortController();
    const request = { key: 'k', body: { limit: 100 } };
    app.send(path, { ...request, signal: client.signal }).catch(() => undefined);
    await until('the request has met the outage', () => command.mock.calls.length > 0);
    if (hangsUp) client.abort();
    await until('the connection is as the client has left it', () => seen.isClosed === hangsUp);
    await clock.advance(forMs);
    command.mockRestore();
    await clock.advance(1_000);
    await until('the handler has ended', () => seen.hasEnded);
    return () => app.send(path, request);
  }

  it.each([
    ['/own', 'records'],
    ['/locked', 'locks'],
  ])('does not start if its client has hung up, and its retry runs (%s without %s)', async (path, down) => {
    const retry = await send(path, { down });
    expect(limits).toEqual([]);
    expect(await retry()).toMatchObject({ status: 201 });
    expect(limits).toEqual([100]);
  });

  it.each([
    ['its client still waits', '/own', { hangsUp: false }],
    ['the store has only dropped a connection', '/own', { forMs: 100 }],
    ['a service waits, because the route may have charged before', '/service', { forMs: 15_000 }],
  ])('runs if %s', async (_, path, settings) => {
    await send(path, settings);
    expect(limits).toEqual([100]);
  });
});
