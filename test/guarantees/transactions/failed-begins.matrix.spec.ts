// A transaction that does not begin as planned leaves nothing open in the pool, and does not disturb the one around it.
import type { EntityManager, QueryRunner } from 'typeorm';

import { IdempotencyService } from 'nestjs-distributed-lock';
import { insertOnce, managerOf, typeormIdempotencyStore } from 'nestjs-distributed-lock/typeorm';

import { describeOnDatabases } from '../../support/databases.js';
import { Invoice, Label } from '../../support/invoices.js';
import { elsewhere, type Owner, Owners, seed, withOwners } from '../../support/owners.js';
import { instrumentPg } from '../../support/tracing-agent.js';

describeOnDatabases(['postgres'], 'A transaction that fails to begin', (start) => {
  let owners: Owners;
  /** It has one connection, so each statement gets what the previous one has left. */
  let owner: Owner;
  let observer: Owner;
  let lastId = 0;
  let id: string;

  beforeAll(async () => {
    owners = await Owners.on(await start());
    observer = await owners.add();
  });
  beforeEach(async () => {
    owner = await owners.add({}, { poolSize: 1 });
    await seed(observer, (id = `${++lastId}`));
  });
  afterEach(async () => {
    jest.restoreAllMocks();
    await owner.stop();
  });
  afterAll(() => owners.stop());

  const hasLabel = (name: string) => observer.repository(Label).existsBy({ name });
  const paid = async () => (await observer.repository(Invoice).findOneByOrFail({ id })).paid;

  async function expectAutocommit() {
    await owner.repository(Label).insert({ name: id });
    expect(await hasLabel(id)).toBe(true);
  }

  /** The server runs the first such statement, but its response comes after the driver's timeout. */
  function timeOutOnce(beginning: string) {
    let isDone = false;
    instrumentPg((query) => {
      if (isDone || typeof query !== 'string' || !query.startsWith(beginning)) return query;
      isDone = true;
      return { text: `${query}; SELECT pg_sleep(0.5)`, query_timeout: 1 };
    });
  }

  it.each<[string, (runner: QueryRunner) => Promise<unknown>]>([
    ['BEGIN', (runner) => runner.query('BEGIN')],
    ['START TRANSACTION', (runner) => runner.startTransaction()],
    ['SET TRANSACTION', (runner) => runner.startTransaction('SERIALIZABLE')],
  ])('gives the next caller no open transaction after a timeout of %s', async (statement, begin) => {
    timeOutOnce(statement);
    const runner = owner.dataSource.createQueryRunner();
    await expect(begin(runner)).rejects.toThrow('Query read timeout');
    await runner.release();
    await expectAutocommit();
  });

  it("passes on the server's error if the session ends during its login", async () => {
    const terminated = Object.assign(new Error('terminating connection'), { code: '57P01' });
    jest.spyOn(owner.dataSource.driver, 'obtainMasterConnection').mockRejectedValueOnce(terminated);
    await expect(owner.dataSource.transaction(async () => 'begun')).rejects.toBe(terminated);
    await expectAutocommit();
  });

  it('keeps guarding the transaction around a savepoint that a subscriber has rejected', async () => {
    const lease = await owners.hold(owner, `invoice:${id}`);
    const runner = owner.dataSource.createQueryRunner();
    await lease.run(async () => {
      await runner.startTransaction();
      await runner.manager.update(Invoice, { id }, { paid: 1 });
      owner.dataSource.subscribers.push({ beforeTransactionStart: () => Promise.reject(new Error('no')) });
      await expect(runner.startTransaction()).rejects.toThrow('no');
    });
    await runner.release();
    await expectAutocommit();
    expect(await paid()).toBe(0);
  });

  it('lets no write autocommit after a nested transaction() in a rejected one', async () => {
    const lease = await owners.hold(owner, `invoice:${id}`);
    await owners.takeOver(lease, observer);
    const codes: unknown[] = [];
    const note = (error: { code: string }) => void codes.push(error.code);
    await lease
      .run(() =>
        owner.dataSource.transaction(async (manager) => {
          await manager.update(Invoice, { id }, { paid: 1 }).catch(note);
          await manager.transaction(async () => 'nested').catch(note);
          await manager.insert(Label, { name: id }).catch(note);
        }),
      )
      .catch(note);
    expect(codes).toEqual(Array(4).fill('FENCED_OUT'));
    expect(await hasLabel(id)).toBe(false);
  });

  it('is rolled back if a query subscriber releases its runner during a statement of the guard', async () => {
    const lease = await owners.hold(owner, `invoice:${id}`);
    const runner = owner.dataSource.createQueryRunner();
    await runner.startTransaction();
    await runner.manager.insert(Label, { name: `unfinished ${id}` });
    owner.dataSource.subscribers.push({
      afterQuery: ({ query }) => (query.includes('application_name') ? runner.release() : undefined),
    });
    const writing = lease.run(() => runner.manager.update(Invoice, { id }, { paid: 1 }));
    await expect(writing).rejects.toThrow('Query runner already released');
    await elsewhere(expectAutocommit);
    expect([await hasLabel(`unfinished ${id}`), await paid()]).toEqual([false, 0]);
  });

  describe("because the application's test double of transaction() sends no BEGIN", () => {
    beforeEach(async () => {
      const { dataSource, locks } = owner;
      await locks.withLock(`invoice:${id}`, () => undefined); // the first lock runs the self-test
      jest.spyOn(dataSource.manager, 'transaction').mockImplementation((...args: unknown[]) => {
        const work = args.findLast(Boolean) as (manager: EntityManager) => Promise<unknown>;
        const runner = dataSource.createQueryRunner();
        return work(runner.manager).finally(() => runner.release());
      });
    });

    it('still runs a transactional call once', async () => {
      const { dataSource, locks } = owner;
      const calls = new IdempotencyService({ store: typeormIdempotencyStore({ dataSource }), locks });
      const pay = () =>
        calls.runOnce({ key: `payment:${id}` }, { transactional: true }, (attempt) =>
          locks.withLock(`invoice:${id}`, async () => {
            await managerOf(attempt).increment(Invoice, { id }, 'paid', 1);
          }),
        );
      await pay();
      await pay();
      await calls.close(0);
      expect(await paid()).toBe(1);
    });

    it('still writes with insertOnce()', async () => {
      await insertOnce(owner.repository(Label), { name: id });
      expect(await hasLabel(id)).toBe(true);
    });
  });
});

describeOnDatabases(['sqlite'], 'A BEGIN that waits for its fence', (start) => {
  it('is still sent after its runner was released, as without the guard', () =>
    withOwners(start, async (owners) => {
      const owner = await owners.add({ fenceOnAcquire: false });
      await seed(owner, '1');
      await owner.locks.withLock('invoice:1', async () => {
        const runner = owner.dataSource.createQueryRunner();
        await Promise.all([runner.query('BEGIN'), runner.release()]);
        await runner.query("INSERT INTO label VALUES ('rolled back')");
        await runner.query('ROLLBACK');
      });
      expect(await owner.repository(Label).count()).toBe(0);
    }));
});
