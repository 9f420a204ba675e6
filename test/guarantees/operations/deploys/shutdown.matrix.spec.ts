import { randomUUID } from 'node:crypto';
import { once } from 'node:events';
import type { Server } from 'node:http';
import { setImmediate as nextIteration, setTimeout as sleep } from 'node:timers/promises';

import {
  Controller,
  Global,
  Inject,
  Injectable,
  Module,
  Param,
  Post,
  UseGuards,
  type ModuleMetadata,
} from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { ClientProxyFactory, EventPattern, Transport } from '@nestjs/microservices';
import {
  DistributedLockModule,
  Idempotent,
  Locked,
  LockService,
  type DistributedLockOptions,
} from 'nestjs-distributed-lock';
import { lastValueFrom } from 'rxjs';

import { until } from '../../../support/eventually.js';
import { freePort } from '../../../support/servers/free-port.js';
import { gate, holdDrain, untilDraining } from './draining.js';

const locks = (options: DistributedLockOptions = {}) =>
  DistributedLockModule.forRoot({ store: 'memory:', shutdownGraceMs: 60_000, ...options });

function moduleOf(metadata: ModuleMetadata) {
  @Module(metadata)
  class Feature {}
  return Feature;
}

const boot = (metadata: ModuleMetadata) => NestFactory.create(moduleOf(metadata), { logger: false });

describe('a hook that delays the shutdown, as Terminus does', () => {
  @Injectable()
  class Delay {
    @Inject(LockService) locks!: LockService;
    isOver = false;

    async beforeApplicationShutdown() {
      await nextIteration();
      this.isOver = !this.locks.runtime.lifecycle.closing.aborted;
    }
  }
  const delay = () => moduleOf({ providers: [Delay] });
  const globalDelay = () => {
    const module = delay();
    Global()(module);
    return module;
  };
  const inside = (module: unknown) => moduleOf({ imports: [module as never] });

  it.each<[string, () => ModuleMetadata]>([
    ['before the locks', () => ({ imports: [delay(), locks()] })],
    ['after the locks', () => ({ imports: [locks(), delay()] })],
    ['in a nested module', () => ({ imports: [locks(), inside(inside(delay()))] })],
    ['beside nested locks', () => ({ imports: [inside(inside(locks())), delay()] })],
    ['in a global module before the locks', () => ({ imports: [globalDelay(), locks()] })],
    ['in a global module after the locks', () => ({ imports: [locks(), globalDelay()] })],
    ['in the root module', () => ({ imports: [locks()], providers: [Delay] })],
  ])('ends before the drain begins, when it is %s', async (_, metadata) => {
    const app = await (await boot(metadata())).init();
    const hook = app.get(Delay);
    await app.close();
    expect(hook.isOver).toBe(true);
  });
});

describe('an HTTP request during a shutdown', () => {
  let step = gate();
  let arrived = 0;
  const slowly = async () => {
    arrived += 1;
    await step.opened;
    return true;
  };

  @Controller()
  class Payments {
    @Post('guarded/:id')
    @UseGuards({ canActivate: slowly })
    @Locked('invoice:<id>')
    async guarded(@Param('id') id: string) {
      return id;
    }

    @Post('late-lock/:id')
    async lateLock(@Param('id') id: string) {
      await slowly();
      return this.pay(id);
    }

    @Post('pay/:id')
    @Locked('invoice:<id>', { waitMs: 60_000 })
    async pay(@Param('id') id: string) {
      return id;
    }
  }

  async function serve(options?: DistributedLockOptions) {
    [step, arrived] = [gate(), 0];
    const app = await boot({ imports: [locks(options)], controllers: [Payments] });
    await app.listen(0, '127.0.0.1');
    const url = await app.getUrl();
    const post = async (path: string) =>
      (await fetch(`${url}/${path}`, { method: 'POST', headers: { connection: 'close' } })).status;
    return { app, post };
  }

  it.each([
    ['guarded', {}, 'no connection'],
    ['late-lock', {}, 'no connection'],
    ['guarded', { finishOnShutdown: false }, 503],
    ['late-lock', { finishOnShutdown: false }, 503],
  ])('is served only if it arrived before the drain (%s, %j)', async (route, options, late) => {
    const { app, post } = await serve(options);
    const endWork = await holdDrain(app);
    const early = post(`${route}/1`);
    await until('the request has arrived', () => arrived === 1);
    const closed = app.close();
    await untilDraining(app);
    step.open();
    const statuses = [await early, await post('pay/2').catch(() => 'no connection')];
    endWork();
    await closed;
    expect(statuses).toEqual([201, late]);
  });

  async function waitingRequest(options?: DistributedLockOptions) {
    const { app, post } = await serve(options);
    const service = app.get(LockService);
    const holder = await service.acquire('invoice:1');
    const status = post('pay/1');
    await once(app.getHttpServer() as Server, 'request');
    await until('the request waits', () => service.overview().waiting.length === 1);
    const closed = app.close();
    await untilDraining(app);
    return { holder, status, closed };
  }

  it('goes on waiting for its lock', async () => {
    const { holder, status, closed } = await waitingRequest();
    await holder.release();
    await closed;
    expect(await status).toBe(201);
  });

  it('stops waiting for its lock while there is still time to finish other work', async () => {
    const { holder, status, closed } = await waitingRequest({ shutdownGraceMs: 4_000 });
    expect(await status).toBe(503);
    expect(() => holder.assertHeld()).not.toThrow();
    await holder.release();
    await closed;
  });
});

describe('a consumer that the library does not know', () => {
  @Injectable()
  class Payouts {
    @Locked('invoice:<id>')
    async locked(id: string) {
      return id;
    }

    @Idempotent('payout:<id>')
    async idempotent(id: string) {
      return id;
    }
  }

  it.each(['locked', 'idempotent'] as const)(
    'fails one job and not its backlog with finishOnShutdown: false, if it closes in onApplicationShutdown (%s)',
    async (method) => {
      let failed = 0;
      let isClosing = false;
      const poller = { onApplicationShutdown: () => ((isClosing = true), polling) };
      const providers = [Payouts, { provide: 'poller', useValue: poller }];
      const app = await (await boot({ imports: [locks({ finishOnShutdown: false })], providers })).init();
      const endWork = await holdDrain(app);
      const closed = app.close();
      await untilDraining(app);
      const polling = (async () => {
        while (!isClosing) {
          await app
            .get(Payouts)
            [method](randomUUID())
            .catch(() => (failed += 1));
          await nextIteration();
        }
      })();
      await sleep(1_500);
      const failedInDrain = failed;
      endWork();
      await closed;
      expect([failedInDrain, failed]).toEqual([0, 1]);
    },
  );

  it('is rejected at once when its signal aborts', async () => {
    const app = await (await boot({ imports: [locks()] })).init();
    const endWork = await holdDrain(app);
    const closed = app.close();
    await untilDraining(app);
    const stop = new AbortController();
    const call = app.get(LockService).withLock('invoice:1', { signal: stop.signal }, () => 'paid');
    stop.abort(new Error('stopped'));
    await expect(call).rejects.toThrow('stopped');
    endWork();
    await closed;
  });

  it('loses no event that a transport without redelivery receives during the drain', async () => {
    const seen: string[] = [];
    @Controller()
    class Events {
      @EventPattern('paid')
      async onPaid(id: string) {
        seen.push(`received ${id}`);
        await this.book(id);
      }

      @Locked('invoice:<id>')
      async book(id: string) {
        seen.push(`booked ${id}`);
      }
    }
    const tcp = { transport: Transport.TCP, options: { host: '127.0.0.1', port: await freePort() } } as const;
    const app = await boot({ imports: [locks()], controllers: [Events] });
    app.connectMicroservice(tcp);
    await app.startAllMicroservices();
    await app.init();
    const endWork = await holdDrain(app);
    const closed = app.close();
    await untilDraining(app);
    const client = ClientProxyFactory.create(tcp);
    await lastValueFrom(client.emit('paid', '1'), { defaultValue: undefined });
    await until('the event has arrived', () => seen.length > 0);
    await client.close();
    endWork();
    await closed;
    expect(seen).toEqual(['received 1', 'booked 1']);
  });
});
