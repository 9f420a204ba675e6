import { Injectable, type DynamicModule, type INestApplication, type Provider } from '@nestjs/common';
import { TerminusModule } from '@nestjs/terminus';
import { Test } from '@nestjs/testing';
import { getDataSourceToken, TypeOrmModule } from '@nestjs/typeorm';
import { DataSource, type EntityManager } from 'typeorm';

import {
  CurrentManager,
  DistributedLockModule,
  Idempotent,
  Locked,
  type LockEvent,
  LockService,
  memoryStore,
} from 'nestjs-distributed-lock';
import { LockHealthIndicator } from 'nestjs-distributed-lock/health';
import {
  DistributedLockTypeOrmModule,
  fenced,
  fencedTransaction,
  guardDataSource,
  type GuardOptions,
  insertOnce,
  readAndFence,
  transition,
  typeormIdempotencyStore,
  typeormStore,
  unfenced,
} from 'nestjs-distributed-lock/typeorm';

import { Invoice, InvoiceLine, Label } from '../../../support/invoices.js';
import { describeWithServers, startProxy, type TcpProxy } from '../../../support/servers/index.js';
import { databaseAt } from '../../../support/store-places.js';
import { connected, entities, type Replica, REPLICAS } from './replicas.js';

const ID = { id: '1' };
const load = (manager: EntityManager) =>
  manager.findOneOrFail(Invoice, { where: ID, relations: { lines: true, labels: true } });
const builder = (manager: EntityManager) => manager.createQueryBuilder();
const labelsOf = (manager: EntityManager) => builder(manager).relation(Invoice, 'labels').of('1');

const WRITES: Record<string, (manager: EntityManager) => Promise<unknown>> = {
  'save() of a change': async (manager) => manager.save(Object.assign(await load(manager), { paid: 9 })),
  'save() that finds no change': async (manager) => manager.save(await load(manager)),
  'save() of a new row': (manager) => manager.getRepository(Invoice).save({ id: 'new' }),
  'save() with an unfenced row': async (manager) =>
    manager.save([manager.create(Label, { name: 'new' }), await load(manager)]),
  'save() with a token': (manager) =>
    manager.save(Invoice, { ...ID, paid: 9 }, { data: { expectedLockToken: 1 } }),
  'a cascade': (manager) => manager.save(Invoice, { ...ID, lines: [{ text: 'new' }] }),
  'remove()': async (manager) => manager.remove(await load(manager)),
  'softRemove()': async (manager) => manager.softRemove(await load(manager)),
  'recover()': async (manager) => manager.recover(await load(manager)),
  'insert()': (manager) => manager.insert(Invoice, { id: 'new' }),
  'insert() with a generated id': (manager) => manager.insert(InvoiceLine, { invoice: ID, text: 'new' }),
  'upsert()': (manager) => manager.upsert(Invoice, { ...ID, paid: 9 }, ['id']),
  'update()': (manager) => manager.getRepository(Invoice).update(ID, { paid: 9 }),
  'increment()': (manager) => manager.increment(Invoice, ID, 'paid', 1),
  'delete()': (manager) => manager.delete(InvoiceLine, { text: 'first' }),
  'softDelete()': (manager) => manager.softDelete(Invoice, ID),
  'restore()': (manager) => manager.restore(Invoice, ID),
  'clear()': (manager) => manager.clear(InvoiceLine),
  'an update builder': (manager) => builder(manager).update(Invoice).set({ paid: 9 }).execute(),
  'a builder with the name of the table': (manager) =>
    builder(manager).delete().from('invoice_line').execute(),
  'a new junction row': (manager) => labelsOf(manager).add('blue'),
  'a removed junction row': (manager) => labelsOf(manager).remove('red'),
  'a changed relation': (manager) => builder(manager).relation(InvoiceLine, 'invoice').of(1).set(null),
  'raw UPDATE': (manager) => manager.query('/* report */ update invoice set paid = 9'),
  'raw INSERT': (manager) => manager.query("INSERT INTO invoice_labels_label VALUES ('1', 'blue')"),
  'raw SQL after a query': (manager) => manager.query('SELECT 1; DELETE FROM invoice_line'),
  'a stream': async ({ connection }) => {
    const runner = connection.createQueryRunner();
    await runner.stream('DELETE FROM invoice_line').finally(() => runner.release());
  },
  'readAndFence()': ({ connection }) => readAndFence(Invoice, '1', { dataSource: connection }),
  'fenced()': (manager) => fenced(manager.getRepository(Invoice)).delete(ID),
  'transition()': (manager) => transition(manager.getRepository(Invoice), '1', 'READY', 'PAID'),
  'insertOnce()': (manager) => insertOnce(manager.getRepository(Invoice), { id: 'new' }),
};

const outcomeOf = (work: Promise<unknown>): Promise<string> =>
  work.then(
    () => 'passed',
    ({ code, message }: Error & { code?: string }) => (/readOnly: true/.test(message) ? `${code}` : message),
  );

for (const [name, { server, start }] of Object.entries(REPLICAS)) {
  describeWithServers([server], `A DataSource with readOnly, on ${name}`, () => {
    let replica: Replica;
    /** All connections to the replica lead through it. */
    let proxy: TcpProxy;
    let requests: string[] = [];
    let logged: string[] = [];
    const cleanUps: (() => Promise<unknown>)[] = [];

    beforeAll(async () => {
      replica = await start();
      proxy = await startProxy(Number(new URL(replica.url).port), (chunk) => requests.push(chunk.toString()));
      await connected(replica.primaryUrl, async ({ manager }) => {
        await manager.insert(Label, [{ name: 'red' }, { name: 'blue' }]);
        await manager.save(Invoice, { ...ID, lines: [{ text: 'first' }], labels: [{ name: 'red' }] });
      });
      await replica.caughtUp();
    });
    afterEach(async () => {
      for (const cleanUp of cleanUps.splice(0).reverse()) await cleanUp();
      logged = [];
    });
    afterAll(async () => {
      await proxy.stop();
      await replica.stop();
    });

    async function connect(url = Object.assign(new URL(replica.url), { port: proxy.port }).href) {
      const dataSource = await databaseAt(url, { entities }).initialize();
      cleanUps.push(async () => dataSource.isInitialized && dataSource.destroy());
      return dataSource;
    }

    /** Counts the requests to the replica from the moment at which its DataSource is initialised. */
    async function boot(guards: DynamicModule[], { hasPrimary = true, providers = [] as Provider[] } = {}) {
      const reports = await connect();
      const primary = await connect(replica.primaryUrl);
      requests = [];
      const provided = (dataSource: DataSource, name?: string) =>
        TypeOrmModule.forRootAsync({
          ...(name && { name }),
          useFactory: () => ({ ...dataSource.options, name }),
          dataSourceFactory: () => Promise.resolve(dataSource),
        });
      const store = hasPrimary ? replica.primaryUrl : 'memory:';
      const imports = [
        DistributedLockModule.forRoot({ store, namespace: 'billing' }),
        ...(hasPrimary ? [provided(primary), DistributedLockTypeOrmModule.forRoot()] : []),
        provided(reports, 'reports'),
        ...guards,
        TerminusModule,
      ];
      const note = (line: unknown) => void logged.push(String(line));
      const module = await Test.createTestingModule({
        imports,
        providers: [LockHealthIndicator, ...providers],
      }).compile();
      const app: INestApplication = module.createNestApplication({
        logger: { log() {}, warn: note, error: note },
      });
      cleanUps.push(() => app.close());
      await app.init();
      return {
        app,
        locks: app.get(LockService),
        primary,
        reports: app.get<DataSource>(getDataSourceToken('reports')),
      };
    }

    const guard = (options?: GuardOptions) => [
      DistributedLockTypeOrmModule.forRoot({ dataSource: 'reports', ...options }),
    ];
    const readOnly = guard({ readOnly: true });

    function ownLocks(): LockService {
      const locks = new LockService({ stores: { default: memoryStore() } });
      cleanUps.push(() => locks.close());
      return locks;
    }

    it('sends it nothing from boot to shutdown, and it gets what the primary writes', async () => {
      const { app, locks, primary } = await boot(readOnly);
      await locks.withLock('invoice:2', async () => {
        await primary.manager.insert(Invoice, { id: '2' });
        await readAndFence(Invoice, '2');
        await fencedTransaction((manager) => manager.update(Invoice, '2', { paid: 5 }));
        await transition(Invoice, '2', 'READY', 'PAID');
      });
      expect(await app.get(LockHealthIndicator).check('locks')).toMatchObject({ locks: { status: 'up' } });
      expect(requests).toEqual([]);
      await app.close();
      expect(requests.filter((request) => /lock_|SELECT|SET/.test(request))).toEqual([]);
      expect(logged).toEqual([]);
      await replica.caughtUp();
      const copy = await connected(replica.url, ({ manager }) => manager.findOneBy(Invoice, { id: '2' }));
      expect(copy).toMatchObject({ paid: 5, status: 'PAID' });
    });

    it('grants locks and stays healthy during its outage', async () => {
      const { app, locks, primary, reports } = await boot(readOnly);
      proxy.cut();
      cleanUps.push(() => proxy.heal());
      await expect(reports.manager.count(Invoice)).rejects.toThrow(/ECONN|terminated|closed|lost/i);
      await locks.withLock('invoice:3', () => primary.manager.insert(Invoice, { id: '3' }));
      expect(await primary.manager.countBy(Invoice, { id: '3' })).toBe(1);
      expect(await app.get(LockHealthIndicator).check('locks')).toMatchObject({ locks: { status: 'up' } });
    });

    it.each<[string, GuardOptions]>([
      ['', {}],
      [', also in observing mode', { mode: 'observe', unfencedWrites: 'allow' }],
    ])('rejects each write of a fenced entity before it is sent%s', async (_, options) => {
      const { locks, reports } = await boot(guard({ readOnly: true, ...options }));
      const events: LockEvent[] = [];
      locks.events.subscribe((event) => void events.push(event));
      type Write = (typeof WRITES)[string];
      const places: Record<string, (write: Write) => Promise<unknown>> = {
        'without a lock': (write) => write(reports.manager),
        'under its lock': (write) => locks.withLock('invoice:1', () => write(reports.manager)),
        'in a transaction': (write) => locks.withLock('invoice:1', () => reports.transaction(write)),
        'in unfenced()': (write) => unfenced('a test', () => write(reports.manager)),
      };
      const outcomes: Record<string, string> = {};
      for (const [place, run] of Object.entries(places))
        for (const [path, write] of Object.entries(WRITES))
          outcomes[`${path} ${place}`] = await outcomeOf(run(write));
      const all = Object.keys(outcomes);
      expect(outcomes).toEqual(Object.fromEntries(all.map((one) => [one, 'UNFENCED_WRITE'])));
      expect(
        requests.filter((request) => /\b(?:insert|update|delete|truncate)\b|lock_fence/i.test(request)),
      ).toEqual([]);
      expect(events.filter((event) => event.type === 'unfenced-write' && event.refused)).toHaveLength(
        all.length,
      );
    });

    it('lets no fenced transaction and no stamp use its manager', async () => {
      const { locks, primary, reports } = await boot(readOnly);
      const outcomes = await locks.withLock('invoice:1', async () => [
        await outcomeOf(fencedTransaction(load, { dataSource: reports })),
        await outcomeOf(fencedTransaction(load, { manager: reports.manager })),
        await outcomeOf(
          reports.transaction((manager) => fencedTransaction(load, { dataSource: primary, manager })),
        ),
        await outcomeOf(reports.transaction((manager) => readAndFence(Invoice, '1', { manager }))),
        await outcomeOf(
          reports.transaction((manager) => readAndFence(Invoice, '1', { dataSource: primary, manager })),
        ),
        await outcomeOf(readAndFence(Invoice, '1', { manager: reports.manager })),
      ]);
      const [invalid, unfencedWrite] = ['LOCK_CONFIG_INVALID', 'UNFENCED_WRITE'];
      expect(outcomes).toEqual([invalid, invalid, invalid, unfencedWrite, unfencedWrite, 'passed']);
      expect(requests.filter((request) => /UPDATE|lock_fence/.test(request))).toEqual([]);
    });

    it('boots a service that has no other DataSource', async () => {
      @Injectable()
      class Reports {
        @Locked('invoice:<id>')
        print(id: string, manager: EntityManager) {
          return manager.countBy(Invoice, { id });
        }
      }
      const declared = DistributedLockTypeOrmModule.forRootAsync({
        dataSource: 'reports',
        useFactory: () => Promise.resolve({ readOnly: true }),
      });
      const { app, reports } = await boot([declared], { hasPrimary: false, providers: [Reports] });
      expect(requests).toEqual([]);
      expect(await reports.transaction((manager) => app.get(Reports).print('1', manager))).toBe(1);
      expect(await outcomeOf(reports.manager.delete(Invoice, ID))).toBe('UNFENCED_WRITE');
      expect(logged.filter((line) => !line.includes('MEMORY_STORE'))).toEqual([]);
    });

    it('leaves transactional calls to the primary, with records at its URL', async () => {
      @Injectable()
      class Labels {
        @Idempotent('label:<name>', { transactional: true })
        async add(name: string, @CurrentManager() manager?: EntityManager) {
          await manager?.insert(Label, { name });
        }
      }
      const { app, primary } = await boot(readOnly, { providers: [Labels] });
      await app.get(Labels).add('once');
      await app.get(Labels).add('once');
      expect(await primary.manager.countBy(Label, { name: 'once' })).toBe(1);
      expect(requests).toEqual([]);
    });

    it('is no place for a store, whichever comes first', async () => {
      for (const storeOn of [typeormStore, typeormIdempotencyStore]) {
        const [declared, used] = [await connect(), await connect()];
        guardDataSource(declared, ownLocks(), { readOnly: true });
        expect(() => storeOn({ dataSource: declared })).toThrow(/readOnly: true, but it has to write/);
        storeOn({ dataSource: used });
        expect(() => guardDataSource(used, ownLocks(), { readOnly: true })).toThrow(/it has to write/);
      }
    });

    describe('without the option', () => {
      it.each([true, false])(
        'fails the boot for the missing guard, and names it (primary: %s)',
        async (hasPrimary) => {
          // The only DataSource gets a guard unasked, which then cannot do its work.
          const reason = hasPrimary
            ? 'no guards|Fencing is off'
            : 'The guard cannot write|has no table lock_fence';
          await expect(boot([], { hasPrimary })).rejects.toThrow(
            new RegExp(`(?:${reason}).*readOnly: true`, 's'),
          );
        },
      );

      it.each<GuardOptions>([{}, { readOnly: false }, { mode: 'observe' }, { fenceOnAcquire: false }])(
        'fails the boot with the guard %j, and names it',
        async (options) => {
          expect(await outcomeOf(boot(guard(options)))).toBe('LOCK_CONFIG_INVALID');
        },
      );

      it('fails the first lock after guardDataSource(), and names it', async () => {
        const locks = ownLocks();
        guardDataSource(await connect(), locks);
        const work = jest.fn();
        await expect(locks.withLock('invoice:1', { outageWaitMs: 0 }, work)).rejects.toThrow(
          /readOnly: true/,
        );
        expect(work).not.toHaveBeenCalled();
      });
    });
  });
}
