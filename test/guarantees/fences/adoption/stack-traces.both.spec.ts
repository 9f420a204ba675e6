// An error names the callers that await it, through every wrapper of the library.
import {
  IdempotencyService,
  Idempotent,
  Locked,
  LockService,
  memoryIdempotencyStore,
} from 'nestjs-distributed-lock';
import { LockTesting } from 'nestjs-distributed-lock/testing';
import { fencedTransaction } from 'nestjs-distributed-lock/typeorm';
import { Raw, type EntityManager } from 'typeorm';

import { describeOnEachDatabase } from '../../../support/databases.js';
import { Invoice, Label } from '../../../support/invoices.js';
import { type Owner, Owners, seed } from '../../../support/owners.js';
import { failLater, stackOf } from '../../../support/stack-traces.js';

type Work = () => Promise<unknown>;

class Billing {
  @Locked('locked')
  async locked() {
    await failLater();
  }

  @Idempotent('payment:<0>')
  @Locked('invoice:<0>')
  async pay(_id: number) {
    await failLater();
  }
}

describe('a stack trace', () => {
  let locks: LockService;
  let calls: IdempotencyService;
  beforeAll(() => {
    locks = LockTesting.install();
    calls = new IdempotencyService({ store: memoryIdempotencyStore(), locks, namespace: 'shop' });
  });
  afterAll(async () => {
    await calls.close();
    await LockTesting.reset();
  });

  const CALLS: Record<string, Work> = {
    'withLock()': () => locks.withLock('a', failLater),
    'a skipping call': () => locks.withLock('a', { onBusy: 'skip' }, failLater),
    'a nested lock': () => locks.withLock('a', () => locks.withLock('b', failLater)),
    'a reentrant call': () => locks.withLock('a', (lease) => locks.withLock('a', { lease }, failLater)),
    'several keys': () => locks.withLock(['a', 'b'], failLater),
    'a permit': () => locks.withLock('c', { permits: 2 }, failLater),
    'lease.run()': () => locks.withLock('a', (lease) => lease.run(failLater)),
    'runOnce()': () => calls.runOnce('once', {}, failLater),
    'a step': () =>
      calls
        .runOnce('steps', {}, ({ step }) =>
          step('charge', 1, failLater, { onUnknown: 'rerun', keyTtlMs: 3_600_000 }),
        )
        .catch((error: Error) => Promise.reject(error.cause as Error)),
    '@Locked': () => new Billing().locked(),
    '@Idempotent with @Locked': () => new Billing().pay(1),
  };

  it.each(Object.entries(CALLS))('names the caller of %s', async (_, call) => {
    expect(await stackOf(call)).toMatch(/failLater.*outermostCaller/s);
  });
});

describeOnEachDatabase('a stack trace with the TypeORM guard', (start) => {
  let owners: Owners;
  let guarded: Owner;
  let plain: Owner;
  beforeAll(async () => {
    owners = await Owners.on(await start());
    guarded = await owners.add({ unfencedWrites: 'allow' });
    plain = await owners.add({ plain: true });
    await seed(plain, '1');
  });
  afterAll(() => owners.stop());

  type Failure = (manager: EntityManager) => Promise<unknown>;
  const FAILURES: Record<string, Failure> = {
    'the application': failLater,
    'a missing row': (manager) => manager.findOneByOrFail(Invoice, { id: '404' }),
    'a fenced read': (manager) => manager.findBy(Invoice, { id: Raw('missing') }),
    'an unfenced read': (manager) => manager.findBy(Label, { name: Raw('missing') }),
    'raw SQL': (manager) => manager.query('SELECT missing'),
    'update()': (manager) => manager.update(Invoice, '1', { paid: () => 'missing' }),
    'insert()': (manager) => manager.insert(Invoice, { id: '1' }),
    'save()': (manager) => manager.save(Invoice, { id: '1', status: null as never }),
  };
  const PLACES: Record<string, (owner: Owner, fail: Failure) => Promise<unknown>> = {
    'outside a lock': ({ dataSource }, fail) => fail(dataSource.manager),
    'in a transaction': ({ dataSource }, fail) => dataSource.transaction(fail),
    'in a savepoint': ({ dataSource }, fail) => dataSource.transaction((outer) => outer.transaction(fail)),
    'under a lock': ({ dataSource, locks }, fail) =>
      locks.withLock('invoice:1', () => fail(dataSource.manager)),
    'in a transaction under a lock': ({ dataSource, locks }, fail) =>
      locks.withLock('invoice:1', () => dataSource.transaction(fail)),
    'in fencedTransaction()': (owner, fail) =>
      owner === plain
        ? owner.dataSource.transaction(fail)
        : owner.locks.withLock('invoice:1', () => fencedTransaction(fail, { dataSource: owner.dataSource })),
  };

  it.each(Object.entries(PLACES))('names the caller %s whenever plain TypeORM does', async (_, run) => {
    async function failuresWithCaller(owner: Owner): Promise<string[]> {
      const names: string[] = [];
      for (const [name, fail] of Object.entries(FAILURES))
        if ((await stackOf(() => run(owner, fail))).includes('outermostCaller')) names.push(name);
      return names;
    }
    const expected = await failuresWithCaller(plain);
    expect(expected).toContain('the application');
    expect(await failuresWithCaller(guarded)).toEqual(expect.arrayContaining(expected));
  });
});
