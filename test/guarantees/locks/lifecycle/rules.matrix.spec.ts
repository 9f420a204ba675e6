import { once } from 'node:events';
import type { Server } from 'node:http';
import { setImmediate as nextIteration, setTimeout as sleep } from 'node:timers/promises';

import {
  Controller,
  Global,
  Injectable,
  Logger,
  Module,
  Param,
  Post,
  type INestApplication,
  type ModuleMetadata,
} from '@nestjs/common';
import { Test } from '@nestjs/testing';
import { WebSocketGateway } from '@nestjs/websockets';
import {
  didNotRun,
  DistributedLockModule,
  IdempotencyService,
  Idempotent,
  Leading,
  Locked,
  LockService,
  memoryIdempotencyStore,
  memoryStore,
  type DistributedLockOptions,
  type Lease,
} from 'nestjs-distributed-lock';
import { LockTesting, ManualClock } from 'nestjs-distributed-lock/testing';
import { io } from 'socket.io-client';
import request from 'supertest';

import { until } from '../../../support/eventually.js';

const hang = () => new Promise<string>(() => undefined);
let app: INestApplication;
let log: string[];

async function boot({ imports = [], ...rest }: ModuleMetadata, options: DistributedLockOptions = {}) {
  const idempotency = { caller: 'anybody', ...options.idempotency } as const;
  const locks = DistributedLockModule.forRoot({ store: 'memory:', ...options, idempotency });
  const module = await Test.createTestingModule({ imports: [locks, ...imports], ...rest }).compile();
  app = module.createNestApplication({ logger: false });
  await app.listen(0, '127.0.0.1');
}

const post = (path: string) =>
  request(app.getHttpServer() as Server)
    .post(`/${path}`)
    .set('Idempotency-Key', 'k');

beforeEach(() => (log = []));
afterEach(async () => {
  jest.useRealTimers();
  jest.restoreAllMocks();
  await app?.close();
});

@Injectable()
class Billing {
  @Idempotent('payment:<id>')
  @Locked('invoice:<id>', { waitMs: 0 })
  async pay(id: string) {
    log.push(`paid ${id}`);
    return 'paid';
  }

  async charge() {
    log.push('charged');
  }

  async chargeAndPay(id: string) {
    await this.charge();
    return this.pay(id);
  }
}

const AtMostOnce = () => Idempotent({ onCrash: 'reject' });
const Delegates = () => Idempotent({ onCrash: 'reject', onlyDelegates: true });

const Traced: MethodDecorator = (_owner, name, descriptor: PropertyDescriptor) => {
  const original = descriptor.value as (...args: unknown[]) => Promise<unknown>;
  descriptor.value = async function (this: unknown, ...args: unknown[]) {
    const spans = new Set([name]);
    try {
      return await original.apply(this, args);
    } finally {
      spans.delete(name);
    }
  };
};

@Controller()
class Payments {
  private readonly logger = new Logger();
  charges = 0;
  between: () => Promise<unknown> = () => Promise.resolve();

  constructor(private readonly billing: Billing) {}

  @Post('thin/:id')
  @Delegates()
  async thin(@Param('id') id: string) {
    return this.billing.pay(id);
  }

  @Post('logs-and-maps/:id')
  @Delegates()
  async maps(@Param('id') id: string) {
    this.logger.log(`pay(${id})`);
    const status = await this.billing.pay(String(id));
    return status.toUpperCase();
  }

  @Post('traced/:id')
  @Delegates()
  @Traced
  async traced(@Param('id') id: string) {
    return this.billing.pay(id);
  }

  @Post('declared/:id')
  @Delegates()
  async declared(@Param('id') id: string) {
    await nextIteration();
    return this.billing.pay(id.trim());
  }

  @Post('undecorated/:id')
  async undecorated(@Param('id') id: string) {
    await nextIteration();
    return this.billing.pay(id);
  }

  @Post('before')
  @AtMostOnce()
  async before() {
    await this.billing.charge();
    return this.billing.pay('1');
  }

  @Post('in-a-service')
  @AtMostOnce()
  async inService() {
    return this.billing.chargeAndPay('1');
  }

  @Post('concurrently')
  @AtMostOnce()
  async concurrently() {
    return Promise.all([this.billing.charge(), this.billing.pay('1')]);
  }

  @Post('synchronously')
  @AtMostOnce()
  async synchronously() {
    this.charges += 1;
    return this.billing.pay('1');
  }

  @Post('afterwards')
  @AtMostOnce()
  async afterwards() {
    try {
      return await this.billing.pay('1');
    } finally {
      await this.billing.charge();
    }
  }

  @Post('twice')
  async twice() {
    await this.billing.pay('2');
    await this.between();
    return this.billing.pay('1');
  }

  @Post('invalid')
  @Delegates()
  async invalid() {
    return this.billing.pay('');
  }
}

const payments = { controllers: [Payments], providers: [Billing] };

describe('a route that meets a busy lock', () => {
  beforeEach(() => boot(payments));
  const whileBusy = (path: string) => app.get(LockService).withLock('invoice:1', () => post(path));

  it.each(['thin', 'logs-and-maps', 'traced', 'declared', 'undecorated'])(
    'responds 423 if it only delegates, and the retry succeeds: %s',
    async (path) => {
      expect(await whileBusy(`${path}/1`)).toMatchObject({ status: 423, body: { outcome: 'not-started' } });
      await post(`${path}/1`).expect(201);
      expect(log).toEqual(['paid 1']);
    },
  );

  it.each(['before', 'in-a-service', 'concurrently', 'synchronously', 'afterwards'])(
    'responds 503 if it charges %s, and onCrash decides on the retry',
    async (path) => {
      const { status, headers } = await whileBusy(path);
      expect([status, headers['retry-after']]).toEqual([503, undefined]);
      expect((await post(path)).body).toMatchObject({ code: 'IDEMPOTENCY_OUTCOME_UNKNOWN' });
      expect(log.length + app.get(Payments).charges).toBe(1);
    },
  );

  it('responds 503 after an earlier payment, without a decorator of its own', async () => {
    expect((await whileBusy('twice')).body).toMatchObject({ status: 503, outcome: 'unknown' });
  });

  it.each(['invalid', 'declared/%20'])(
    'passes on the 400 of the service that it delegates to: %s',
    async (path) => {
      expect((await whileBusy(path)).body).toMatchObject({ status: 400, outcome: 'not-started' });
    },
  );
});

describe('a shutdown', () => {
  it('lets a handler without decorators finish the payments that it has begun', async () => {
    await boot(payments);
    const { closing } = app.get(LockService).runtime.lifecycle;
    const lease = await app.get(LockService).acquire('keeps the drain open');
    app.get(Payments).between = () => (void app.close(), once(closing, 'abort'));
    await post('twice').expect(201);
    await lease.release();
    expect(log).toEqual(['paid 2', 'paid 1']);
  });

  it('stops leaders before any module closes its clients, and does not blame them', async () => {
    class Client {
      onModuleDestroy = () => log.push('closed');
    }
    @Global()
    @Module({ providers: [Client] })
    class Clients {}
    class Feed {
      @Leading('returns')
      async returns({ signal }: Lease) {
        await once(signal, 'abort');
        log.push(await nextIteration('stopped'));
      }

      @Leading('throws')
      async throws({ signal }: Lease) {
        await sleep(3_600_000, undefined, { signal });
      }
    }
    await boot({ imports: [Clients], providers: [Feed, Client] });
    await until('both lead', () => app.get(LockService).overview().held.length === 2);
    const complaints = [jest.spyOn(Logger.prototype, 'warn'), jest.spyOn(Logger.prototype, 'error')];
    await app.close();
    expect(log).toEqual(['stopped', 'closed', 'closed']);
    for (const complaint of complaints) expect(complaint).not.toHaveBeenCalled();
  });

  it('lets hooks and disconnect handlers lock, during the drain and after it', async () => {
    @WebSocketGateway()
    class Gateway {
      #sockets = 0;
      constructor(private readonly billing: Billing) {}
      onModuleDestroy = () => this.billing.pay('destroy');
      beforeApplicationShutdown = () => this.billing.pay('before');
      async handleDisconnect() {
        await sleep(20);
        await this.billing.pay(`socket${++this.#sockets}`);
      }
    }
    await boot({ providers: [Gateway, Billing] });
    const url = await app.getUrl();
    const sockets = [1, 2].map(() =>
      io(url, { transports: ['websocket'], forceNew: true, reconnection: false }),
    );
    await until('both are connected', () => sockets.every(({ connected }) => connected));
    const locks = app.get(LockService);
    const lease = await locks.acquire('keeps the drain open');
    const closed = app.close();
    await once(locks.runtime.lifecycle.closing, 'abort');
    sockets[0]!.close();
    await until('the first is cleaned up', () => log.length === 3);
    await lease.release();
    await closed;
    expect(log).toEqual(['paid destroy', 'paid before', 'paid socket1', 'paid socket2']);
  });
});

describe('an idempotent call', () => {
  function services(store = memoryStore) {
    const clock = new ManualClock();
    const records = memoryIdempotencyStore({ clock });
    const options = { stores: { default: store({ clock }) }, clock, defaults: { waitMs: 0 } };
    const [locks, rival] = [new LockService(options), new LockService(options)];
    return { clock, records, locks, rival, calls: new IdempotencyService({ store: records, clock, locks }) };
  }
  const failureOf = (call: Promise<unknown>) => call.catch((error: unknown) => error);

  it('does not use up maxAttempts on a busy inner lock', async () => {
    const { locks, rival, calls } = services();
    const pay = () =>
      calls.runOnce('k', { maxAttempts: 2 }, () =>
        nextIteration().then(() => locks.withLock('a', () => 'paid')),
      );
    const lease = await rival.acquire('a');
    for (let i = 0; i < 4; i += 1)
      await expect(pay()).rejects.toMatchObject({ code: 'LOCK_TIMEOUT', outcome: 'unknown' });
    await lease.release();
    expect(await pay()).toBe('paid');
  });

  it('passes on not-started of a lock that it delegates to, but not that of another service', async () => {
    const { locks, rival, calls } = services();
    await rival.acquire('a');
    expect(
      didNotRun(
        await failureOf(
          calls.runOnce('k', { onlyDelegates: true }, () => locks.withLock('a', () => log.push('paid'))),
        ),
      ),
    ).toBe(true);
    const send = jest
      .fn()
      .mockRejectedValue({ code: 'LOCK_TIMEOUT', outcome: 'not-started', retryAfterMs: 1 });
    expect(
      await failureOf(calls.runOnce('k', { onlyDelegates: true, onCrash: 'reject' }, send)),
    ).toMatchObject({
      outcome: 'unknown',
      retryAfterMs: null,
    });
    expect(await calls.inspect('k')).toMatchObject({ state: 'lapsed' });
  });

  it('counts work as started if its source is hidden, unless it declares that it only delegates', async () => {
    const { locks, rival, calls } = services();
    await rival.acquire('a');
    const work = () => locks.withLock('a', () => 'paid');
    const forwarding = (...args: []) => work(...args);
    for (const [key, hidden] of [work.bind(null), new Proxy(work, {}), forwarding].entries()) {
      const outcomeWith = (options: object) => failureOf(calls.runOnce(`k${key}`, options, hidden));
      expect(await outcomeWith({ onlyDelegates: true })).toMatchObject({ outcome: 'not-started' });
      expect(await outcomeWith({})).toMatchObject({ outcome: 'unknown' });
    }
  });

  it('ignores the source with onlyDelegates: false', async () => {
    const { locks, rival, calls } = services();
    await rival.acquire('a');
    const call = calls.runOnce('k', { onlyDelegates: false }, () => locks.withLock('a', () => 'paid'));
    await expect(call).rejects.toMatchObject({ outcome: 'unknown' });
  });

  it('does not pass on not-started of a call that it could not observe, despite onlyDelegates', async () => {
    const { locks, rival, calls } = services();
    await rival.acquire('a');
    const outside = nextIteration().then(() => locks.withLock('a', () => 'paid'));
    const call = calls.runOnce('k', { onlyDelegates: true }, () => outside);
    await expect(call).rejects.toMatchObject({ code: 'LOCK_TIMEOUT', outcome: 'unknown' });
  });

  it('rejects an onlyDelegates that is not a boolean', async () => {
    const call = services().calls.runOnce('k', { onlyDelegates: 1 as never }, () => log.push('paid'));
    await expect(call).rejects.toThrow('onlyDelegates');
    expect(log).toEqual([]);
  });

  it('does not report not-started for a failure after its body', async () => {
    const { locks, rival, calls } = services();
    await rival.acquire('a');
    const around = (work: () => Promise<string>) => work().then((value) => locks.withLock('a', () => value));
    await expect(calls.runOnce('k', { around }, () => 'paid')).rejects.toMatchObject({ outcome: 'unknown' });
  });

  it('is not done if it swallows the errors of a shutdown', async () => {
    const { locks, calls } = services();
    const batch = calls.runOnce('k', {}, async () => {
      await locks.close(0);
      await failureOf(locks.withLock('a', () => 'paid'));
    });
    await expect(batch).rejects.toMatchObject({ outcome: 'unknown' });
    expect(await calls.inspect('k')).toMatchObject({ state: 'lapsed' });
  });

  it.each(['awaited', 'started by a queue'])(
    'finishes its payment when a batch around it is terminated: %s',
    async (how) => {
      const { clock, locks, rival, calls } = services();
      const charge = () => (log.push('charged'), new Promise<void>((done) => clock.schedule(2_000, done)));
      const pay = () =>
        calls.runOnce<void>('k', { waitMs: 0, around: (work) => locks.withLock('a', work) }, charge);
      void failureOf(
        locks.withLock('batch', { maxHoldMs: 60_000 }, async () => {
          await new Promise<void>((done) => clock.schedule(59_000, done));
          const payment = failureOf(pay());
          await (how === 'awaited' ? payment : hang());
        }),
      );
      await clock.advance(60_500);
      expect(await rival.tryAcquire('batch')).not.toBeNull();
      void failureOf(pay());
      await clock.advance(2_000);
      expect(log).toEqual(['charged']);
      expect(await calls.inspect('k')).toMatchObject({ state: 'done', attempt: 1 });
    },
  );

  const withoutList: typeof memoryStore = (options) =>
    Object.defineProperty(memoryStore(options), 'board', { value: undefined });
  it.each([
    ['expired', 60_000, memoryStore],
    ['taken-over', 60_000, memoryStore],
    ['taken-over', 15_000, withoutList],
  ] as const)('keeps its record when its lock is %s, for %d ms', async (reason, retainedMs, store) => {
    const { clock, locks, calls } = services(store);
    const call = failureOf(
      calls.runOnce<string>(
        'k',
        { around: (work) => locks.withLock('a', { maxHoldMs: 60_000 }, work) },
        hang,
      ),
    );
    await clock.advance(0);
    locks.runtime.leases[0]!.lose(reason);
    await clock.advance(retainedMs - 1);
    expect(await calls.inspect('k')).toMatchObject({ state: 'running' });
    await clock.advance(1);
    expect(await call).toMatchObject({ code: 'LEASE_LOST' });
    expect(await calls.inspect('k')).toMatchObject({ state: 'lapsed' });
    expect(locks.busy).toBe(false);
  });

  it.each(['before', 'after'])(
    'retries a connection that broke %s the store granted the claim',
    async (when) => {
      const store = memoryIdempotencyStore();
      const claim = store.claim.bind(store);
      await boot(payments, { idempotency: { store } });
      const broken = jest.spyOn(store, 'claim').mockImplementationOnce(async (...args) => {
        if (when === 'after') await claim(...args);
        throw new Error('ECONNRESET');
      });
      await post('thin/1').expect(201);
      expect(broken).toHaveBeenCalledTimes(3);
      expect(log).toEqual(['paid 1']);
    },
  );

  it.each([0, 1_500, 20_000, 110_000])(
    'is not blocked by a claim that arrives %d ms after its undo',
    async (lateMs) => {
      const { clock, records, calls } = services();
      const claim = jest.spyOn(records, 'claim').mockRejectedValueOnce(new Error('ECONNRESET'));
      const pay = () => calls.runOnce('k', { onCrash: 'reject', leaseMs: 4_500, waitMs: 0 }, () => 'paid');
      await expect(pay()).rejects.toMatchObject({ outcome: 'not-started' });
      await clock.advance(lateMs);
      expect(await records.claim(...claim.mock.calls[0]!)).toMatchObject({ kind: 'claimed' });
      await clock.advance(1_500);
      expect(await pay()).toBe('paid');
    },
  );

  it('wakes its concurrent duplicate under fake timers', async () => {
    jest.useFakeTimers();
    LockTesting.install();
    const billing = new Billing();
    expect(await Promise.all([billing.pay('1'), billing.pay('1')])).toEqual(['paid', 'paid']);
    expect(log).toEqual(['paid 1']);
    await LockTesting.uninstall();
  });
});
