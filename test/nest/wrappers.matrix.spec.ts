// One application with each of our decorators. A pass-through wrapper, wherever it is, must not change what it does.

import { setTimeout as sleep } from 'node:timers/promises';

import {
  Controller,
  Logger,
  Module,
  Param,
  Post,
  type DynamicModule,
  type INestApplication,
  type Type,
} from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { Cron, Interval, ScheduleModule } from '@nestjs/schedule';
import { WebSocketGateway } from '@nestjs/websockets';
import {
  AcceptFencingToken,
  CurrentAttempt,
  CurrentLease,
  currentLease,
  DistributedLockModule,
  fencingHeaders,
  IdempotencyKey,
  Idempotent,
  Leading,
  Locked,
  LockService,
  memoryIdempotencyStore,
  memoryStore,
  type Attempt,
  type Lease,
} from 'nestjs-distributed-lock';
import { LockTesting } from 'nestjs-distributed-lock/testing';
import { defer, lastValueFrom, Observable, of } from 'rxjs';

import { useTimeWithoutStalls } from '../support/clocks.js';
import { deferred } from '../support/deferred.js';
import { eventually } from '../support/eventually.js';
import { instanceDecorator, PassThrough, TimeLimit } from '../support/wrappers.js';

const Nothing: MethodDecorator = () => undefined;
/**
 * A wrapping decorator that copies neither the method's name nor its metadata. So Nest's own decorators must be above
 * it.
 */
const Bare: MethodDecorator = (_target, _name, descriptor: PropertyDescriptor) => {
  const method = descriptor.value;
  descriptor.value = function (...args: unknown[]) {
    return method.apply(this, args);
  };
};

interface Placement {
  above?: MethodDecorator;
  between?: MethodDecorator;
  below?: MethodDecorator;
  instrument?: { instanceDecorator: typeof instanceDecorator };
}

const wrapper = PassThrough();
const instrument = { instanceDecorator };
const PLACEMENTS: [string, Placement][] = [
  ['no wrapper', {}],
  ['a wrapper above ours', { above: wrapper }],
  ['a wrapper between ours', { between: wrapper }],
  ['a wrapper below ours', { below: wrapper }],
  ['wrappers that copy no metadata', { above: Bare, between: Bare, below: Bare }],
  ['a proxy around each provider', { instrument }],
  ['all wrappers', { above: wrapper, between: wrapper, below: wrapper, instrument }],
];

let log: string[];
const apps: { close(): Promise<void> }[] = [];

beforeEach(() => {
  log = [];
  for (const level of ['warn', 'error'] as const)
    jest.spyOn(Logger.prototype, level).mockImplementation((...[text]: unknown[]) => {
      log.push(String(text));
    });
});

afterEach(async () => {
  for (const app of apps.splice(0)) await app.close();
  jest.restoreAllMocks();
});

// A skipped tick would be logged as missed.
useTimeWithoutStalls();

describe.each(PLACEMENTS)('with %s', (_, placement) => {
  const { above: Above = Nothing, between: Between = Nothing, below: Below = Nothing } = placement;
  const options = { instrument: placement.instrument, logger: false as const, abortOnError: false };

  function locksModule() {
    const [store, records] = [memoryStore(), memoryIdempotencyStore()];
    store.close = records.close = () => Promise.resolve();
    return () =>
      DistributedLockModule.forRoot({
        store,
        idempotency: { store: records, caller: 'anybody' },
      });
  }

  function moduleOf(type: Type | null, imports: DynamicModule[], controllers: Type[] = []) {
    // Also provide the class under an alias. With instrumentation, the alias gets its own proxy of the same instance.
    const providers = type ? [type, { provide: 'alias', useExisting: type }] : [];
    @Module({ imports, providers, controllers })
    class App {}
    return App;
  }

  async function boot(type: Type, ...imports: DynamicModule[]) {
    const all = imports.length > 0 ? imports : [locksModule()()];
    const app = await NestFactory.createApplicationContext(moduleOf(type, all), options);
    apps.push(app);
    return app;
  }

  it('@Locked excludes others, fills its parameter, and covers streams', async () => {
    class Billing {
      @Above
      @Locked('invoice:<id>', { waitMs: 0 })
      @Below
      async settle(id: string, note = 'default', @CurrentLease() lease?: Lease) {
        return [id, note, lease?.key, await this.book(id, lease)];
      }

      @Above
      @Locked('invoice:<id>', { waitMs: 0 })
      @Below
      async book(id: string, @CurrentLease() lease?: Lease) {
        return lease?.key;
      }

      @Above
      @Locked('invoice:<id>')
      @Below
      watch(id: string): Observable<unknown> {
        return defer(() => of([id, currentLease()?.key]));
      }

      @Above
      @Locked('invoice:<id>')
      @Below
      async *lines(id: string) {
        yield [id, currentLease()?.key];
      }
    }
    const app = await boot(Billing);
    const billing = app.get(Billing);
    const streamed = [await lastValueFrom(billing.watch('7'))];
    for await (const line of billing.lines('8')) streamed.push(line);
    expect(streamed).toEqual(['7', '8'].map((id) => [id, `invoice:${id}`]));
    expect(await billing.settle('1')).toEqual(['1', 'default', 'invoice:1', 'invoice:1']);
    const other = await app.get(LockService).acquire('invoice:1');
    await expect(billing.settle('1')).rejects.toMatchObject({ code: 'LOCK_TIMEOUT' });
    await other.release();
    expect(log).toEqual([]);
  });

  it('@Idempotent replays a call, and fills its parameter', async () => {
    let runs = 0;
    class Payments {
      @Above
      @Idempotent('payment:<id>')
      @Between
      @Locked('invoice:<id>')
      @Below
      async pay(id: string, @IdempotencyKey() key?: string, @CurrentLease() lease?: Lease) {
        return [id, key, lease?.key, (runs += 1)];
      }
    }
    const payments = (await boot(Payments)).get(Payments);
    const result = ['1', 'payment:1', 'invoice:1', 1];
    expect([await payments.pay('1'), await payments.pay('1'), log]).toEqual([result, result, []]);
  });

  it('routes replay a response, and require a fencing token', async () => {
    let runs = 0;
    @Controller()
    class Routes {
      @Post('orders/:id')
      @Above
      @Idempotent()
      @Between
      @Locked('order:<id>')
      @Below
      async order(@Param('id') id: string) {
        return { id, run: (runs += 1) };
      }

      @Post('bookings/:id')
      @Above
      @AcceptFencingToken('invoice:<id>')
      @Below
      async book(@Param('id') id: string) {
        return { id };
      }
    }
    const app: INestApplication = await NestFactory.create(
      moduleOf(null, [locksModule()()], [Routes]),
      options,
    );
    apps.push(await app.listen(0, '127.0.0.1').then(() => app));
    const post = async (path: string, headers = {}) => {
      const response = await fetch(`${await app.getUrl()}/${path}`, { method: 'POST', headers });
      return [response.status, response.ok ? await response.json() : undefined];
    };
    const order = () => post('orders/1', { 'Idempotency-Key': '0b8f6c52-3b0e-4f0a-9d57-6d1c1b0f7a11' });
    const withToken = app.get(LockService).withLock('invoice:1', () => post('bookings/1', fencingHeaders()));
    expect([await withToken, await post('bookings/1'), await order(), await order()]).toEqual([
      [201, { id: '1' }],
      [428, undefined],
      [201, { id: '1', run: 1 }],
      [201, { id: '1', run: 1 }],
    ]);
  });

  it('each tick runs once with its planned time, and one replica leads', async () => {
    const seen = { cron: [] as unknown[], interval: [] as unknown[], leaders: [] as unknown[] };
    class Jobs {
      @Cron('* * * * * *')
      @Above
      @Locked('cron')
      @Below
      async cron(plannedAt: Date) {
        seen.cron.push(plannedAt?.getTime());
      }

      @Interval(200)
      @Above
      @Locked('interval')
      @Below
      async interval(plannedAt: Date) {
        seen.interval.push(plannedAt?.getTime());
      }

      @Above
      @Leading('feed')
      @Below
      async lead({ key, signal }: Lease) {
        seen.leaders.push(key);
        await new Promise((resolve) => signal.addEventListener('abort', resolve));
      }
    }
    const locks = locksModule();
    for (let i = 0; i < 2; i += 1) await boot(Jobs, locks(), ScheduleModule.forRoot());
    await eventually(() => expect(Math.min(seen.cron.length, seen.interval.length)).toBeGreaterThan(1));
    const distinct = (times: unknown[]) => [...new Set(times)].filter((time) => typeof time === 'number');
    expect([seen, log]).toEqual([
      { cron: distinct(seen.cron), interval: distinct(seen.interval), leaders: ['feed'] },
      [],
    ]);
  });

  it('a recovery finishes a call with steps', async () => {
    const effects: unknown[] = [];
    let isDown = true;
    class Payouts {
      @Above
      @Idempotent('payout:<id>', { recover: true })
      @Between
      @Locked('account:<id>')
      @Below
      async pay(id: string, cents = 500, @CurrentAttempt() attempt?: Attempt) {
        await attempt!.step('send', { id, cents }, async (input) => effects.push(input), {
          onUnknown: 'reject',
        });
        if (isDown) throw new Error('the ledger is unavailable');
        effects.push(['booked', id, cents]);
      }
    }
    const app = await boot(Payouts, LockTesting.module());
    await expect(app.get(Payouts).pay('1')).rejects.toThrow('is unfinished');
    isDown = false;
    expect([await LockTesting.recover(), effects]).toEqual([
      [],
      [{ id: '1', cents: 500 }, ['booked', '1', 500]],
    ]);
  });

  it('the shutdown waits for handleDisconnect', async () => {
    const cleaned: string[] = [];
    @WebSocketGateway()
    class Gateway {
      async handleDisconnect() {
        await sleep(50);
        cleaned.push('socket');
      }
    }
    const app = await boot(Gateway);
    void app.get(Gateway).handleDisconnect();
    await apps.pop()?.close();
    expect(cleaned).toEqual(['socket']);
  });

  it('the boot rejects a parameter that nothing fills', async () => {
    class Unfilled {
      @Above
      @Locked('invoice:<id>')
      @Below
      async settle(id: string, @IdempotencyKey() _key?: string) {
        return id;
      }
    }
    await expect(boot(Unfilled)).rejects.toThrow('nothing would fill it');
  });

  // If another decorator wraps `@Locked`, the boot accepts the method. That wrapper may
  // defer the inner call, which would avoid the deadlock.
  it('the boot rejects a method that is proven to wait for itself', async () => {
    class Deadlock {
      @Above
      @Locked('invoice:<id>')
      @Below
      async settle(id: string) {
        await this.book(id);
      }

      @Above
      @Locked('invoice:<id>')
      @Below
      async book(id: string) {
        return id;
      }
    }
    const rejections = await boot(Deadlock).then(
      () => [],
      ({ message }) => [message],
    );
    const report = [expect.stringMatching(/Deadlock\.settle holds.*wait for itself.*Pass the lease on/)];
    expect(rejections).toEqual(placement.above ? [] : report);
  });
});

it('a timeout above ours keeps the lock and the key until the method has ended', async () => {
  const started: string[] = [];
  const slowCall = deferred();
  class Shop {
    @TimeLimit(50)
    @Idempotent('order:<id>')
    async order(id: string) {
      started.push(`order ${id}`);
      await slowCall.promise;
    }

    @TimeLimit(50)
    @Locked('invoice:<id>')
    async settle(id: string) {
      started.push(`settle ${id}`);
      await slowCall.promise;
    }
  }
  @Module({ imports: [DistributedLockModule.forRoot({ store: 'memory:' })], providers: [Shop] })
  class App {}
  const app = await NestFactory.createApplicationContext(App, { logger: false });
  apps.push(app);
  const shop = app.get(Shop);
  for (let call = 0; call < 2; call += 1) await Promise.allSettled([shop.order('1'), shop.settle('1')]);
  const whileRunning = started.toSorted();
  slowCall.resolve();
  expect(whileRunning).toEqual(['order 1', 'settle 1']);
});
