import { Injectable } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { Redis } from 'ioredis';
import {
  currentLease,
  DistributedLockModule,
  IdempotencyService,
  Idempotent,
  Locked,
  LockService,
  storesAt,
  type DistributedLockOptions,
  type LockStore,
} from 'nestjs-distributed-lock';
import { redisIdempotencyStore, redisStore, type RedisClient } from 'nestjs-distributed-lock/redis';
import { createLockTables, guardDataSource, lockTokenColumn } from 'nestjs-distributed-lock/typeorm';
import { EntitySchema } from 'typeorm';

import { useTimeWithoutStalls } from '../../support/clocks.js';
import { testDatabase } from '../../support/databases.js';
import { eventually, until } from '../../support/eventually.js';
import { Opened } from '../../support/opened.js';
import { deferred } from '../../support/deferred.js';
import {
  describeWithServers,
  startPostgres,
  startProxy,
  startRedis,
  type TcpProxy,
  type TestServer,
} from '../../support/servers/index.js';

const Invoice = new EntitySchema<{ id: string; paid: number; lockToken: number }>({
  name: 'invoice',
  columns: {
    id: { type: 'text', primary: true },
    paid: { type: 'int', default: 0 },
    lockToken: lockTokenColumn('invoice:<id>'),
  },
});

const FailsAfterwards: MethodDecorator = (_target, _name, descriptor: PropertyDescriptor) => {
  const inner = descriptor.value as (...args: unknown[]) => Promise<unknown>;
  descriptor.value = async function (this: unknown, ...args: unknown[]): Promise<never> {
    await inner.apply(this, args);
    throw new Error('commit failed');
  };
};

@Injectable()
class Billing {
  runs = 0;
  work: (id: string) => unknown = () => undefined;
  onCrash = (): Promise<'rerun'> => Promise.resolve('rerun');

  @Idempotent('payment:<id>', { waitMs: 0, onCrash: () => billing.onCrash() })
  @Locked('invoice:<id>', { waitMs: 0, ttlMs: 600_000 })
  async pay(id: string): Promise<string> {
    this.runs += 1;
    await this.work(id);
    return `receipt ${id}`;
  }

  @Idempotent(() => 'refund')
  @FailsAfterwards
  @Locked('refund')
  refund(): Promise<string> {
    return Promise.resolve('refunded');
  }
}

let billing: Billing;

// The proxies run in this process, so its stall would look like an outage of the store.
useTimeWithoutStalls();

describeWithServers(['redis', 'postgres'], 'a call with @Idempotent and @Locked', () => {
  const opened = new Opened();
  const servers = {} as Record<'redis' | 'postgres', TestServer>;
  let locks: LockService;
  let records: IdempotencyService;
  let [tests, requests] = [0, 0];
  /** A text in the request. */
  let loseResponseTo: string | undefined;

  beforeAll(async () => {
    [servers.redis, servers.postgres] = await Promise.all([startRedis(), startPostgres()]);
    const database = await testDatabase(servers.postgres.url, () => Promise.resolve()).connect();
    await createLockTables(database).finally(() => database.destroy());
  });
  afterAll(() => Promise.all(Object.values(servers).map((server) => server.stop())));

  async function start(options: DistributedLockOptions): Promise<void> {
    const imports = [DistributedLockModule.forRoot({ ...options, namespace: `test${++tests}` })];
    const app = await NestFactory.createApplicationContext(
      { module: class App {}, imports, providers: [Billing] },
      { logger: false },
    );
    opened.atEnd(() => app.close());
    [billing, locks, records] = [app.get(Billing), app.get(LockService), app.get(IdempotencyService)];
  }

  async function proxyTo({ url, port }: TestServer): Promise<string> {
    const proxy: TcpProxy = await startProxy(port, (chunk) => {
      requests += 1;
      if (!loseResponseTo || !chunk.includes(loseResponseTo)) return;
      loseResponseTo = undefined;
      proxy.dropReplyToRequest();
      void until('the response is lost', () => !proxy.dropsReplies).then(() => proxy.heal());
    });
    return url.replace(String(port), String(opened.server(proxy).port));
  }

  /** The minimum, because connections and background reports add requests to some calls. */
  async function requestsOf(call: (id: string) => unknown): Promise<number> {
    const counts: number[] = [];
    for (const id of '123456') {
      requests = 0;
      await call(id);
      counts.push(requests);
    }
    return Math.min(...counts);
  }

  async function expireLock(): Promise<void> {
    const { qualifiedKey: key, ownerId } = currentLease()!;
    await locks.runtime.storeNamed().release({ key, ownerId, keepForMs: 0 }, 30_000);
  }

  describe.each([
    ['redis', 3],
    ['postgres', 2],
  ] as const)('on %s', (kind, added) => {
    let url: string;

    beforeEach(async () => {
      url = await proxyTo(servers[kind]);
      await start({ store: url });
    });

    async function otherReplica(): Promise<LockService> {
      const other = new LockService({
        stores: { default: (await storesAt(servers[kind].url)).locks },
        namespace: `test${tests}`,
      });
      opened.atEnd(() => other.close(0));
      return other;
    }

    it(`adds ${added} round trips to a guarded payment, omits BEGIN and COMMIT of its save(), and replays it in 1`, async () => {
      const place = kind === 'redis' ? await proxyTo(servers.postgres) : url;
      const database = await testDatabase(place, () => Promise.resolve()).connect({
        entities: [Invoice],
        synchronize: true,
      });
      opened.atEnd(() => database.destroy());
      await createLockTables(database);
      await database.query('TRUNCATE invoice; INSERT INTO invoice (id) SELECT generate_series(1, 6)');
      const invoices = database.getRepository(Invoice);
      billing.work = async (id) => {
        const invoice = await invoices.findOneByOrFail({ id });
        invoice.paid += 1;
        await invoices.save(invoice);
      };
      const unprotected = await requestsOf(billing.work);
      guardDataSource(database, locks);

      expect(await requestsOf((id) => billing.pay(id))).toBe(unprotected + added - 2);
      expect(await requestsOf((id) => billing.pay(id))).toBe(1);
      expect(await invoices.countBy({ paid: 2 })).toBe(6);
    });

    it('gives each call of a batch its own result, and leaves no lock behind', async () => {
      await Promise.all([billing.pay('2'), billing.pay('5')]);
      const other = await otherReplica();
      await other.acquire(['invoice:3', 'invoice:5']);
      billing.work = (id) => id === '6' && expireLock();

      const results = await Promise.all(
        [...'1234567'].map((id) => billing.pay(id).catch(({ code }) => code as string)),
      );

      expect(results).toEqual([
        'receipt 1',
        'receipt 2',
        'LOCK_TIMEOUT',
        'receipt 4',
        'receipt 5',
        'LEASE_LOST',
        'receipt 7',
      ]);
      expect(locks.busy).toBe(false);
      expect(await records.inspect('payment:3')).toBeNull();
      for (const id of '1247') {
        expect(await billing.pay(id)).toBe(`receipt ${id}`);
        expect(await other.tryAcquire(`invoice:${id}`)).not.toBeNull();
      }
      expect(billing.runs).toBe(6);
    });

    it('does not lock for a duplicate of a running or completed call', async () => {
      // On the prototype, because a wrapped store is not paired.
      const release = jest.spyOn(Object.getPrototypeOf(locks.runtime.storeNamed()) as LockStore, 'release');
      opened.atEnd(() => Promise.resolve(release.mockRestore()));
      const duplicate = async (): Promise<void> => {
        expect(
          await requestsOf(() =>
            expect(billing.pay('1')).rejects.toMatchObject({ code: 'IDEMPOTENCY_IN_PROGRESS' }),
          ),
        ).toBe(1);
        expect((await locks.show('invoice:1')).holder).toBeNull();
      };
      billing.work = () => currentLease()!.release().then(duplicate);

      await billing.pay('1');
      await billing.pay('1');

      expect((await locks.show('invoice:1')).holder).toBeNull();
      expect(release).toHaveBeenCalledTimes(1);
      expect(billing.runs).toBe(1);
    });

    it('leaves the outcome unknown after a lost lock, and runs onCrash before locking', async () => {
      billing.work = expireLock;
      await expect(billing.pay('1')).rejects.toMatchObject({ code: 'LEASE_LOST', outcome: 'unknown' });
      expect(await records.inspect('payment:1')).toMatchObject({ state: 'lapsed' });

      const holders: unknown[] = [];
      billing.work = () => undefined;
      billing.onCrash = async () => {
        holders.push((await locks.show('invoice:1')).holder);
        return 'rerun';
      };
      await billing.pay('1');

      expect(holders).toEqual([null]);
    });

    it('frees record and lock when the response to the claim is lost, and then runs once', async () => {
      await billing.pay('0');
      loseResponseTo = 'payment:<id>';

      expect(await billing.pay('1')).toBe('receipt 1');
      expect([billing.runs, loseResponseTo]).toEqual([2, undefined]);
    });

    it('returns and replays the result when the response to the release is lost', async () => {
      loseResponseTo = 'receipt 1';

      expect(await billing.pay('1')).toBe('receipt 1');

      expect(await eventually(() => billing.pay('1'))).toBe('receipt 1');
      expect(billing.runs).toBe(1);
    });

    it('completes the record while unawaited work still holds the lock', async () => {
      const gate = deferred();
      let nested: Promise<void> | undefined;
      billing.work = () => void (nested = currentLease()!.run(() => gate.promise));

      await billing.pay('1');

      expect(await records.inspect('payment:1')).toMatchObject({ state: 'done' });
      expect((await locks.show('invoice:1')).holder).not.toBeNull();
      gate.resolve();
      await nested;
    });

    it('does not complete the record before a decorator between the two has returned', async () => {
      await expect(billing.refund()).rejects.toThrow('commit failed');

      expect(await records.inspect('refund')).toMatchObject({ state: 'absent' });
    });
  });

  it('keeps records in another Redis database apart from the locks', async () => {
    const { url } = servers.redis;
    await start({ store: url, idempotency: { store: `${url}/1` } });
    billing.work = async () => expect((await locks.show('invoice:1')).holder).not.toBeNull();

    await billing.pay('1');

    expect(await records.inspect('payment:1')).toMatchObject({ state: 'done' });
  });

  it('calls the methods of a store that the application has wrapped', async () => {
    const { url } = servers.redis;
    const store = redisIdempotencyStore({ url });
    const settle = jest.spyOn(store, 'settle');
    await start({ store: url, idempotency: { store } });

    await billing.pay('1');

    expect(settle).toHaveBeenCalledTimes(1);
  });

  it('sends separate commands once a server has rejected keys in different slots', async () => {
    const redis = new Redis(servers.redis.url);
    opened.atEnd(() => redis.quit());
    let rejections = 0;
    const sharded =
      (command: 'eval' | 'evalsha'): RedisClient['eval'] =>
      (text, count, ...rest) => {
        if (new Set(rest.slice(0, count).map((key) => key.split(':')[0])).size < 2)
          return redis[command](text, count, ...rest);
        rejections += 1;
        return Promise.reject(new Error('CROSSSLOT'));
      };
    const client = { eval: sharded('eval'), evalsha: sharded('evalsha'), info: () => redis.info() };
    await start({ store: redisStore({ client }), idempotency: { store: redisIdempotencyStore({ client }) } });

    for (const id of '121') expect(await billing.pay(id)).toBe(`receipt ${id}`);

    // The index of open records, the lock and the generation are each tried once beside the record.
    expect({ runs: billing.runs, rejections }).toEqual({ runs: 2, rejections: 3 });
  });
});
