/* A locked or idempotent call inside a transaction that no fence tracks is rejected or reported. test/orm has the other ORMs. */
import { setTimeout as sleep } from 'node:timers/promises';

import {
  CurrentLease,
  Idempotent,
  type Lease,
  Locked,
  LockService,
  memoryStore,
} from 'nestjs-distributed-lock';
import { EntityManager, Repository } from 'typeorm';

import { describeOnDatabases } from '../../../support/databases.js';
import {
  type Application,
  cleanups,
  eightTimes,
  nothing,
  REJECTION,
  startApplication,
  TOLERANT,
  warnings,
  type Work,
} from './application.js';
import { LIBRARIES } from './libraries.js';
import { describeLibraries, READ, useAccount, writeSql } from './table.js';

describeLibraries(LIBRARIES);

const add = async (manager: EntityManager, clause = '') =>
  manager.query(writeSql((await manager.query(`${READ} ${clause}`))[0].balance + 1));

describeOnDatabases(['postgres'], 'an unguarded TypeORM transaction', (start) => {
  const bank = useAccount(start);
  const inTransaction = (work: (manager: EntityManager) => Promise<unknown>, level?: 'SERIALIZABLE') =>
    bank.admin.transaction(level ?? 'READ COMMITTED', (manager) => work(manager).then(() => sleep(5)));
  const deposit = ({ accounts }: Application, level?: 'SERIALIZABLE') =>
    inTransaction((manager) => accounts.locked(manager, () => add(manager)), level);
  const retried = (app: Application): Promise<void> =>
    deposit(app, 'SERIALIZABLE').catch((error: Error & { code: string }) =>
      error.code === '40001' ? retried(app) : Promise.reject(error),
    );

  const correct = {
    'the lock guards something else': ({ accounts }) =>
      eightTimes(() => inTransaction((manager) => accounts.locked(manager, () => add(bank.admin.manager)))),
    'an outer lock covers the row': (app) => eightTimes(() => app.locks.withLock('all', () => deposit(app))),
    'the method reads FOR UPDATE': ({ accounts }) =>
      eightTimes(() =>
        inTransaction((manager) => accounts.locked(manager, () => add(manager, 'FOR UPDATE'))),
      ),
    'it is SERIALIZABLE, with retries': (app) => eightTimes(() => retried(app)),
    'a test runs in one transaction': ({ accounts }) =>
      inTransaction((manager) => eightTimes(() => accounts.locked(manager, () => add(manager)))),
    'the method commits': ({ accounts }) =>
      eightTimes(async () => {
        const runner = bank.admin.createQueryRunner();
        await runner.startTransaction();
        await accounts.locked(runner, () => add(runner.manager).then(() => runner.commitTransaction()));
        await runner.release();
      }),
  } satisfies Record<string, (app: Application) => Promise<unknown>>;

  describe.each(TOLERANT)('with %s', (_, setup) => {
    it.each(Object.entries(correct))('runs if %s', async (_name, program) => {
      await program(await startApplication(setup));
      expect(await bank.balance()).toBe(8);
      expect(warnings()).toEqual([]);
    });
  });

  it('logs its rejection once per template of withLock()', async () => {
    const { locks } = await startApplication();
    for (const key of ['account:1', 'account:2', ['seat:1', 'seat:2']])
      await expect(
        inTransaction((transaction) => locks.withLock(key, { transaction }, nothing)),
      ).rejects.toMatchObject(REJECTION);
    expect(warnings()).toEqual([
      expect.stringContaining('withLock() for "account'),
      expect.stringContaining('withLock() for "seat'),
    ]);
  });

  it('is rejected without Nest, as a manager, a runner or a repository', async () => {
    const locks = new LockService({ stores: { default: memoryStore() } });
    cleanups.push(() => locks.close());
    await inTransaction(async (manager) => {
      for (const transaction of [manager, manager.queryRunner, new Repository('account', manager)])
        await expect(locks.withLock('account:1', { transaction }, nothing)).rejects.toMatchObject(REJECTION);
    });
  });

  it('is found under any name, in an argument with up to 100 properties', async () => {
    const { accounts } = await startApplication();
    const others = Object.fromEntries(Array.from({ length: 99 }, (_, index) => [`field${index}`, index]));
    await inTransaction(async (manager) => {
      const passed = { ...others, accounts: new Repository('account', manager) };
      await expect(accounts.locked(passed, nothing)).rejects.toMatchObject(REJECTION);
      await accounts.locked({ ...passed, oneMore: 1 }, nothing);
    });
  });

  it('does not concern a permit, acquire(), a passed lease or a call with the option', async () => {
    class Exports {
      @Locked('exports', { permits: 2 })
      async limited(_manager: unknown) {}

      @Locked('report')
      async nested(_manager: unknown, @CurrentLease() _lease: Lease) {}
    }
    const { locks, module } = await startApplication({ providers: [Exports] });
    await locks.withLock('report', (lease) =>
      inTransaction(async (transaction) => {
        await module.get(Exports).limited(transaction);
        await module.get(Exports).nested(transaction, lease);
        await locks.withLock('exports', { transaction, permits: 2 }, nothing);
        await locks.withLock('report', { transaction, lease }, nothing);
        await locks.withLock('other', { transaction, outerTransaction: 'ignore' }, nothing);
        await (await locks.acquire('other', { transaction })).release();
      }),
    );
    expect(warnings()).toEqual([]);
  });

  it('is reported inside a tracked transaction of another DataSource', async () => {
    const client = await bank.database.connect();
    const { accounts } = await startApplication({ client, guard: {} });
    await client.transaction((tx) => inTransaction((manager) => accounts.locked({ tx, manager }, nothing)));
    expect(warnings()).toHaveLength(1);
  });

  it('is tracked by a guard that only observes', async () => {
    const client = await bank.database.connect();
    const { accounts } = await startApplication({ client, guard: { mode: 'observe' } });
    await eightTimes(() =>
      client.transaction((manager) => accounts.locked(manager, () => add(manager)).then(() => sleep(10))),
    );
    expect([await bank.balance(), warnings()]).toEqual([8, []]);
  });

  it('does not get the advice to turn the fingerprint off', async () => {
    class Orders {
      @Idempotent('order:<0>')
      async place(_id: number, _manager: unknown) {}
    }
    const client = await bank.database.connect();
    const { module } = await startApplication({ client, guard: {}, providers: [Orders] });
    // Inside a tracked transaction, the untracked one is not rejected by itself.
    const error = await client
      .transaction(() => inTransaction((manager) => module.get(Orders).place(1, manager)))
      .catch((thrown) => thrown);
    expect(error).toMatchObject({
      code: 'IDEMPOTENCY_KEY_INVALID',
      message: expect.stringContaining('Move @Idempotent'),
    });
    expect(error.message).not.toContain('fingerprint: false');
  });

  describe("that another library's decorator begins", () => {
    const transactional: MethodDecorator = (_owner, _name, descriptor: PropertyDescriptor) => {
      const method = descriptor.value;
      descriptor.value = function (id: number, _manager: unknown, ...rest: unknown[]) {
        return inTransaction((manager) => method.call(this, id, manager, ...rest));
      };
    };
    const dropping: MethodDecorator = (_owner, _name, descriptor: PropertyDescriptor) => {
      const method = descriptor.value;
      descriptor.value = function (id: number) {
        return inTransaction((manager) => method.call(this, id, manager));
      };
    };
    async function startWith(order: string) {
      const decorators = {
        transactional,
        dropping,
        locked: Locked('account:1'),
        idempotent: Idempotent('credit:<0>', { fingerprint: false }),
      };
      class Deposits {
        async add(_id: number, manager: EntityManager | null) {
          await add(manager as EntityManager);
        }
      }
      const { prototype } = Deposits;
      const chosen = order.split(' ').map((name) => decorators[name as 'transactional']);
      Object.defineProperty(
        prototype,
        'add',
        Reflect.decorate(chosen, prototype, 'add', Object.getOwnPropertyDescriptor(prototype, 'add')),
      );
      const { module } = await startApplication({ providers: [Deposits] });
      return (id: number) => module.get(Deposits).add(id, null);
    }

    it.each([
      ['transactional locked idempotent', '@Idempotent on'],
      ['transactional idempotent locked', '@Idempotent on'],
      ['idempotent transactional locked', '@Locked on'],
    ])('is rejected, and leaves the record free: %s', async (order, subject) => {
      const rejecting = await startWith(order);
      for (const id of [1, 1]) await expect(rejecting(id)).rejects.toMatchObject(REJECTION);
      expect(warnings()).toEqual([expect.stringMatching(`The work did not start.*${subject}`)]);
    });

    it('gets the advice to put that decorator below ours, if it drops arguments', async () => {
      const call = await startWith('idempotent dropping locked');
      await expect(call(1)).rejects.toThrow('If it begins a transaction, put it below both');
    });

    it.each([
      'idempotent locked dropping',
      'locked idempotent transactional',
      'idempotent locked transactional',
      'locked transactional idempotent',
    ])('adds up: %s', async (order) => {
      await eightTimes(await startWith(order));
      expect([await bank.balance(), warnings()]).toEqual([8, []]);
    });
  });
});

describeOnDatabases(['sqlite'], 'a query runner that all callers share', (start) => {
  const bank = useAccount(start);

  it('only warns, because the open transaction may be that of another caller', async () => {
    const { accounts } = await startApplication();
    const finished = await bank.admin.transaction(async (manager) => manager);
    await bank.admin.transaction(() => accounts.locked(finished, nothing));
    expect(warnings()).toHaveLength(1);
  });
});

describe('an argument that only resembles a transaction', () => {
  const runner = { driver: {}, isTransactionActive: true, isReleased: false };
  const json = {
    ...runner,
    queryRunner: runner,
    isTransaction: true,
    hasEnded: false,
    $executeRawUnsafe: 1,
    _engineConfig: 1,
  };
  const members = '{"__proto__":{"constructor":1,"startTransaction":1,"getTable":1,"enableSqlMemory":1}}';
  const spy = jest.fn(() => true);
  const revoked = Proxy.revocable({}, {});
  revoked.revoke();
  const anything: Work = new Proxy(nothing, { get: () => anything, has: () => true, apply: () => true });
  const session = { inTransaction: spy, withTransaction: spy, advanceClusterTime: spy };
  class MockedSession {}
  Object.assign(MockedSession.prototype, session);
  class MockedDrizzle {}
  Object.assign(MockedDrizzle.prototype, { rollback: spy, selectDistinct: spy, transaction: spy });

  it.each<[string, Work]>([
    ['JSON', () => json],
    ['JSON in a DTO', () => Object.assign(new (class Transaction {})(), json)],
    ['JSON that sets the prototype', () => Object.assign({}, JSON.parse(members), json)],
    ['an object without a prototype', () => Object.assign(Object.create(null), json)],
    ['a getter', () => Object.defineProperty({}, 'transaction', { get: spy })],
    ['a revoked proxy', () => ({ tx: revoked.proxy })],
    ['a getter of any name', () => Object.defineProperty({}, 'total', { get: spy, enumerable: true })],
    ['a deep mock', () => anything],
    ['a proxy that has everything', () => new Proxy({}, { has: () => true })],
    ['a stub of EntityManager', () => Object.assign(Object.create(EntityManager.prototype), json)],
    ['a mocked session', () => ({ ...session, hasEnded: false })],
    ['an instance of a mocked class', () => new MockedSession()],
    ['a mocked Drizzle transaction', () => new MockedDrizzle()],
    ['a mocked Knex transaction', () => Object.assign(jest.fn(), { isTransaction: true, isCompleted: spy })],
  ])('is accepted, and none of its code runs: %s', async (_, make) => {
    const { accounts } = await startApplication();
    const work = jest.fn();
    for (const [id, value] of [make(), { tx: make() }].entries())
      await accounts.once(id, value, () => accounts.locked(value, work));
    expect([work.mock.calls.length, spy.mock.calls.length, warnings()]).toEqual([2, 0, []]);
  });
});
