import { Controller, Post, Req, UseInterceptors, type NestInterceptor } from '@nestjs/common';
import { Test } from '@nestjs/testing';
import { lastValueFrom, of } from 'rxjs';
import type { EntityManager } from 'typeorm';

import {
  DistributedLockModule,
  IdempotencyService,
  Locked,
  LockInterceptor,
  LockService,
  memoryIdempotencyStore,
  type Lease,
} from 'nestjs-distributed-lock';
import { fencedTransaction, guardDataSource } from 'nestjs-distributed-lock/typeorm';

import { describeOnEachDatabase } from '../../support/databases.js';
import { Invoice, Label } from '../../support/invoices.js';
import { elsewhere, Owners, seed, type Owner } from '../../support/owners.js';
import { deferred } from '../../support/deferred.js';

const LONG = { ttlMs: 120_000, waitMs: 20_000 };

describeOnEachDatabase('A transaction that begins outside the lock', (start, dialect) => {
  let owners: Owners;
  let owner: Owner;
  let other: Owner;
  let calls: IdempotencyService;
  let lastId = 0;
  let id: string;
  let key: string;

  beforeAll(async () => {
    owners = await Owners.on(await start());
    [owner, other] = [await owners.add(), await owners.add()];
    for (const { locks } of [owner, other]) await locks.withLock('invoice:boot', LONG, () => undefined);
    calls = new IdempotencyService({ store: memoryIdempotencyStore(), fences: owner.locks.fences });
  });
  beforeEach(async () => {
    await seed(owner, (id = `${++lastId}`));
    key = `invoice:${id}`;
    owner.events.length = 0;
  });
  afterAll(async () => {
    await calls.close({ graceMs: 0 });
    await owners.stop();
  });

  const paid = async (manager = other.dataSource.manager) =>
    (await manager.findOneByOrFail(Invoice, { id })).paid;
  const add = async (manager: EntityManager) =>
    manager.update(Invoice, { id }, { paid: (await paid(manager)) + 1 });
  const label = async (manager: EntityManager) => void (await manager.insert(Label, { name: id }));
  const labels = () => other.repository(Label).countBy({ name: id });
  const isHeld = async () => (await other.locks.show(key)).holder !== null;
  const events = (type: string) => owner.events.filter((event) => event.type === type);
  const joining = (manager: EntityManager) => ({ transaction: manager });
  const locked = <T>(manager: EntityManager, work: (lease: Lease) => Promise<T>, options = {}) =>
    owner.locks.withLock(key, { ...LONG, ...joining(manager), ...options }, work);
  const transaction = <T>(work: (manager: EntityManager) => Promise<T>) => owner.dataSource.transaction(work);
  const rolledBack = (parent: EntityManager, work: (manager: EntityManager) => Promise<unknown>) =>
    expect(
      parent.transaction((manager) => work(manager).then(() => Promise.reject(new Error('undo')))),
    ).rejects.toThrow('undo');

  it.each([
    ['a guarded write', add],
    ['an unfenced write', label],
    ['a read', paid],
    ['fencedTransaction()', (manager: EntityManager) => fencedTransaction(add, { manager })],
  ])('retains the lock until ROLLBACK or COMMIT after %s', async (_name, use) => {
    const work = async (manager: EntityManager) => {
      await locked<unknown>(manager, () => use(manager));
      expect(await isHeld()).toBe(true);
    };
    await rolledBack(owner.dataSource.manager, work);
    expect(await isHeld()).toBe(false);
    await transaction(work);
    expect([await isHeld(), events('guard-violation')]).toEqual([false, []]);
  });

  it('runs further calls for the key one at a time under the same lock', async () => {
    // Use READ COMMITTED where possible. The lock "report" is taken after the transaction's first read, so a single
    // snapshot would predate that lock.
    await owner.dataSource.transaction(
      dialect === 'sqlite' ? 'SERIALIZABLE' : 'READ COMMITTED',
      async (manager) => {
        await Promise.all([1, 2, 3, 4].map(() => locked(manager, () => add(manager))));
        await locked(manager, () => add(manager));
        await owner.locks.withLock([key, 'report'], joining(manager), () => add(manager));
      },
    );
    expect([await paid(), events('acquired').length, events('gave-up')]).toEqual([6, 2, []]);
    expect(owner.locks.busy).toBe(false);
  });

  it('resumes the lock after a rollback to a savepoint', async () => {
    await transaction(async (manager) => {
      await rolledBack(manager, () => locked(manager, () => add(manager)));
      await locked(manager, () => add(manager));
    });
    expect(await paid()).toBe(1);
  });

  it('does not commit an unfenced write after the retained lock was lost', async () => {
    const late = transaction(async (manager) => {
      const lease = await locked(manager, (own) => label(manager).then(() => own));
      lease.lose('expired');
    });
    await expect(late).rejects.toMatchObject({ code: 'LEASE_LOST' });
    expect([await labels(), await isHeld()]).toEqual([0, false]);
  });

  it('completes an idempotency record at COMMIT, and frees it at a rollback', async () => {
    const state = async () => (await calls.inspect(key))?.state;
    const call = async (manager: EntityManager) => {
      await calls.runOnce(key, {}, () => label(manager));
      expect(await state()).toBe('running');
    };
    await rolledBack(owner.dataSource.manager, call);
    await transaction((manager) => rolledBack(manager, call));
    expect(await state()).toBe('absent');
    await transaction(call);
    expect([await state(), await labels()]).toEqual(['done', 1]);
  });

  it.each(['decorator', 'interceptor'])(
    'loses no update behind a transaction interceptor (%s)',
    async (route) => {
      const { dataSource } = await owners.add({ plain: true });
      const inTransaction: NestInterceptor = {
        intercept: (context, next) =>
          of(
            dataSource.transaction(async (manager) => {
              context.switchToHttp().getRequest().manager = manager;
              if (route === 'interceptor') await paid(manager);
              return lastValueFrom(next.handle());
            }),
          ),
      };
      @Controller()
      class Payments {
        @Post('decorator')
        @Locked(() => key, LONG)
        @UseInterceptors(inTransaction)
        async inside(@Req() request: { manager: EntityManager }) {
          await add(request.manager);
        }

        @Post('interceptor')
        @UseInterceptors(LockInterceptor.for(() => key, LONG), inTransaction)
        async outside(@Req() request: { manager: EntityManager }) {
          await add(request.manager);
        }
      }
      const imports = [DistributedLockModule.forRoot({ store: 'memory:' })];
      const app = (
        await Test.createTestingModule({ imports, controllers: [Payments] }).compile()
      ).createNestApplication();
      guardDataSource(dataSource, app.get(LockService));
      await app.listen(0, '127.0.0.1');
      const url = `${await app.getUrl()}/${route}`;
      const responses = await Promise.all(Array.from({ length: 8 }, () => fetch(url, { method: 'POST' })));
      await app.close();
      expect([responses.map(({ status }) => status), await paid()]).toEqual([Array(8).fill(201), 8]);
    },
  );

  if (dialect === 'sqlite') return; // the rest needs several connections

  it('does not retain a lock whose body uses another connection', async () => {
    await transaction(async (manager) => {
      await locked(manager, () => add(owner.dataSource.manager));
      expect(await isHeld()).toBe(false);
    });
  });

  it('is recognised outside its async context, and ends when its runner is released', async () => {
    const runner = owner.dataSource.createQueryRunner();
    await Promise.resolve().then(() => runner.startTransaction());
    const { manager } = runner;
    await locked(manager, () => add(manager));
    await locked(manager, () => add(manager), { transaction: runner, waitMs: 0 });
    expect([await isHeld(), await paid(manager)]).toEqual([true, 2]);
    await runner.release();
    expect([await isHeld(), await paid()]).toEqual([false, 0]);
  });

  it.each([
    ['READ COMMITTED', 'passed'],
    ['REPEATABLE READ', 'LOCK_INSIDE_TRANSACTION'],
  ])('judges an earlier read by the session default %s', async (level, expected) => {
    const { dataSource, locks } = await owners.add({}, { poolSize: 1 });
    await locks.withLock(key, LONG, () => undefined);
    await dataSource.query(
      `SET SESSION ${dialect === 'postgres' ? 'CHARACTERISTICS AS ' : ''}TRANSACTION ISOLATION LEVEL ${level}`,
    );
    const outcome = dataSource.transaction(async (manager) => {
      await manager.count(Label);
      await elsewhere(() => other.locks.withLock(key, () => add(other.dataSource.manager)));
      await locks.withLock(key, () => add(manager));
      return 'passed';
    });
    expect(await outcome.catch(({ code }) => code)).toBe(expected);
    expect(await paid()).toBe(expected === 'passed' ? 2 : 1);
  });

  describe.each(['outside', 'inside'])('or %s, and hangs', (order) => {
    it.each(['forceRelease here', 'forceRelease elsewhere', 'maxHoldMs'])(
      'is rolled back by %s',
      async (how) => {
        const [written, resume] = [deferred(), deferred()];
        let lease!: Lease;
        const hang = async (manager: EntityManager) => {
          await add(manager);
          await label(manager);
          written.resolve();
          await resume.promise;
        };
        const lock = (work: () => Promise<unknown>, options = {}) =>
          owner.locks.withLock(key, { ...LONG, ...options }, (own) => ((lease = own), work()));
        const hanging = (
          order === 'inside'
            ? lock(() => transaction(hang))
            : transaction((manager) =>
                lock(() => manager.count(Label)).then(() => lock(() => hang(manager), joining(manager))),
              )
        ).then(
          () => 'committed',
          () => 'rejected',
        );
        await written.promise;
        const forceRelease = async () => {
          const { locks } = how === 'forceRelease here' ? owner : other;
          // On MySQL, a holder in another process notices a forced release only at its next renewal, so trigger a
          // renewal.
          const renew = () => dialect === 'mysql' && void lease.extend(LONG.ttlMs).catch(() => undefined);
          const stop = locks.events.subscribe(({ type }) => void (type === 'released-by-hand' && renew()));
          expect(await locks.forceRelease(key, { token: lease.token, reason: 'hangs' })).toMatchObject({
            released: true,
          });
          stop();
        };
        if (how === 'maxHoldMs') lease.lose('max-hold');
        else await forceRelease();
        await owners.store.release({ key: lease.qualifiedKey, ownerId: lease.ownerId, keepForMs: 0 }, 1_000);
        await other.locks.withLock(key, LONG, () => add(other.dataSource.manager));
        resume.resolve();
        expect([await hanging, await paid(), await labels()]).toEqual(['rejected', 1, 0]);
      },
    );
  });
});
