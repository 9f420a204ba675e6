// save() and remove() with wrong arguments, cyclic cascades, missing rows, and patches of TypeORM's classes.
import {
  CannotDetermineEntityError,
  Column,
  Entity,
  EntityManager,
  ManyToOne,
  MustBeEntityError,
  PrimaryColumn,
  PrimaryGeneratedColumn,
  type QueryRunner,
  SelectQueryBuilder,
} from 'typeorm';

import { FencedBy, LockTokenColumn } from 'nestjs-distributed-lock/typeorm';

import { describeOnDatabases } from '../../../support/databases.js';
import { type Owner, Owners } from '../../../support/owners.js';
import { SentStatements } from '../../../support/sent-statements.js';

const NO_FOREIGN_KEY = { createForeignKeyConstraints: false };

@Entity()
@FencedBy('task:<id>')
class Task {
  @PrimaryColumn('int') id!: number;
  @Column('int', { default: 0 }) hours!: number;
  @ManyToOne(() => Task, { cascade: true, ...NO_FOREIGN_KEY }) next?: Task;
  @ManyToOne(() => Task, { cascade: ['insert'], ...NO_FOREIGN_KEY }) origin?: Task;
  @LockTokenColumn() lockToken?: number;
}

@Entity()
@FencedBy('task:<taskId>')
class Comment {
  @PrimaryColumn('int') id!: number;
  @Column('int') taskId!: number;
  @LockTokenColumn() lockToken?: number;
}

/** It is not fenced, so it commits unless another row of its transaction is rejected. */
@Entity()
class Report {
  @PrimaryGeneratedColumn() id!: number;
  @ManyToOne(() => Task, { cascade: ['insert'], ...NO_FOREIGN_KEY }) linked?: Task;
  @ManyToOne(() => Task, { cascade: true, ...NO_FOREIGN_KEY }) saved?: Task;
}

describeOnDatabases(['postgres'], 'A call that persists rows', (start) => {
  const sent = new SentStatements();
  let owners: Owners, owner: Owner, successor: Owner;
  let manager: EntityManager, plain: EntityManager;

  beforeAll(async () => {
    owners = await Owners.on(await start(), [Task, Comment, Report]);
    [owner, successor] = [await owners.add({}, { logger: sent }), await owners.add()];
    ({ manager } = owner.dataSource);
    ({ manager: plain } = (await owners.add({ plain: true })).dataSource);
    await locked(async () => undefined); // the first lock runs the self-test
  });
  beforeEach(async () => {
    await plain.query('DELETE FROM task; DELETE FROM comment; DELETE FROM report');
    await plain.insert(Task, { id: 1 });
    sent.take();
  });
  afterEach(() => jest.restoreAllMocks());
  afterAll(() => owners.stop());

  const locked = <T>(work: () => Promise<T>, id = 1) => owner.locks.withLock(`task:${id}`, work);
  const hours = async () => (await plain.findOneByOrFail(Task, { id: 1 })).hours;

  async function asStaleOwner(work: () => Promise<unknown>, id = 1): Promise<unknown> {
    const stale = await owners.hold(owner, `task:${id}`);
    await (await owners.takeOver(stale, successor)).release();
    return stale.run(work).finally(() => stale.release());
  }

  it("fails with TypeORM's error if it has no row, or no entity for its row", () =>
    locked(async () => {
      await expect(manager.save(undefined)).rejects.toThrow(MustBeEntityError);
      await expect(manager.save({ id: 1, hours: 1 })).rejects.toThrow(CannotDetermineEntityError);
    }));

  it('accepts null as its options', async () => {
    await locked(() => manager.save(Task, { id: 1, hours: 1 }, null as never));
    expect(await hours()).toBe(1);
  });

  it('rejects an object from before the lock whose change another owner has made too', async () => {
    const task = await manager.findOneByOrFail(Task, { id: 1 });
    task.hours += 1;
    await plain.update(Task, 1, { hours: 1 });
    await expect(locked(() => manager.save(task))).rejects.toMatchObject({
      code: 'UNFENCED_WRITE',
      message: expect.stringContaining('has changed since (hours)'),
    });
  });

  it('names its caller in a report, however often another entity was saved by name', async () => {
    jest.spyOn(process, 'emitWarning').mockImplementation();
    const { dataSource, events } = await owners.add({ unfencedWrites: 'warn' });
    for (let i = 0; i < 1_000; i += 1) await dataSource.manager.save('Report', []);
    const bookHours = () => dataSource.manager.save('Task', { id: 1, hours: 1 });
    await bookHours();
    expect(events.filter(({ type }) => type === 'guard-violation')).toMatchObject([
      { site: expect.stringContaining('bookHours') },
    ]);
  });

  it('removes the row of a stale owner in observing mode, and reports that', async () => {
    jest.spyOn(process, 'emitWarning').mockImplementation();
    const observer = await owners.add({ mode: 'observe' });
    const stale = await owners.hold(observer, 'task:1');
    await (await owners.takeOver(stale, successor)).release();
    await stale.run(() => observer.dataSource.manager.remove(Task, { id: 1 }));
    await stale.release();
    expect(await plain.count(Task)).toBe(0);
    expect(observer.events.filter(({ type }) => type === 'stale-write-passed')).toHaveLength(1);
  });

  describe('that is rejected in a transaction', () => {
    const ignore = () => undefined;
    const saveWithOtherToken = (inner: EntityManager) =>
      inner.save(Task, { id: 1, hours: 1 }, { data: { expectedLockToken: 1 } }).catch(ignore);

    it('does not let it commit, although the application catches the error', async () => {
      const work = async (inner: EntityManager) => {
        await inner.insert(Report, {});
        await saveWithOtherToken(inner);
      };
      await expect(locked(() => manager.transaction(work))).rejects.toMatchObject({ code: 'FENCED_OUT' });
      expect(await plain.count(Report)).toBe(0);
    });

    it('does not let later writes autocommit when a nested transaction cannot begin', async () => {
      const work = async (inner: EntityManager) => {
        await saveWithOtherToken(inner);
        await inner.transaction(async () => undefined).catch(ignore);
        await inner.insert(Report, {}).catch(ignore);
      };
      await expect(locked(() => manager.transaction(work))).rejects.toMatchObject({ code: 'FENCED_OUT' });
      expect(await plain.count(Report)).toBe(0);
    });

    it('lets the application roll back after a nested transaction has ended', () =>
      locked(async () => {
        const runner = owner.dataSource.createQueryRunner();
        await runner.startTransaction();
        await runner.manager.transaction((inner) => inner.insert(Report, {}));
        await saveWithOtherToken(runner.manager);
        await runner.rollbackTransaction().finally(() => runner.release());
        expect(await plain.count(Report)).toBe(0);
      }));
  });

  describe('with cascades', () => {
    it('follows a cycle once', async () => {
      await plain.query('INSERT INTO task (id, "nextId", "originId") VALUES (2, 3, 1), (3, 2, 2)');
      const [first, second, third] = (await plain.find(Task, { order: { id: 'ASC' } })) as [Task, Task, Task];
      Object.assign(first, { next: second, hours: 1 });
      Object.assign(second, { next: third, origin: first });
      Object.assign(third, { next: second, origin: second });
      await locked(() => manager.save(first));
      expect(await hours()).toBe(1);
    });

    it('rejects a stale owner for an unchanged row that it both links to and saves', async () => {
      const task = { id: 1, hours: 0 };
      await asStaleOwner(() => manager.save(Report, { linked: task }));
      const both = asStaleOwner(() => manager.save(Report, { linked: task, saved: task }));
      await expect(both).rejects.toMatchObject({ code: 'FENCED_OUT' });
      expect(await plain.count(Report)).toBe(1);
    });
  });

  describe('that are gone', () => {
    it('removes nothing for the owner, and rejects a stale owner', async () => {
      const remove = () => manager.remove(manager.create(Task, { id: 404 }));
      await locked(remove, 404);
      await expect(asStaleOwner(remove, 404)).rejects.toMatchObject({ code: 'FENCED_OUT' });
    });

    it('rejects the removal of a row that could appear under another lock', async () => {
      const remove = () => manager.remove(manager.create(Comment, { id: 404, taskId: 1 }));
      await expect(locked(remove)).rejects.toMatchObject({
        code: 'FENCED_OUT',
        message: expect.stringContaining('call delete() instead of remove()'),
      });
      expect(sent.take().filter((sql) => sql.startsWith('DELETE'))).toEqual([]);
    });
  });

  describe('beside a patch of TypeORM', () => {
    it('runs in a stub of transaction() that has no query runner', async () => {
      jest
        .spyOn(EntityManager.prototype, 'transaction')
        .mockImplementation(((work: (inner: EntityManager) => unknown) => work(manager)) as never);
      await locked(() => manager.transaction((inner) => inner.save(Task, { id: 1, hours: 1 })));
      expect(await hours()).toBe(1);
    });

    it('does not remove a row if the driver reports no count of rows', async () => {
      const prototype = Object.getPrototypeOf(plain.dataSource.createQueryRunner()) as QueryRunner;
      const { query } = prototype;
      jest.spyOn(prototype, 'query').mockImplementation(async function (this: QueryRunner, ...args) {
        const result = await query.apply(this, args);
        return args[0].startsWith('UPDATE "task"') ? { ...result, affected: undefined } : result;
      });
      const remove = () => manager.remove(manager.create(Task, { id: 1 }));
      await expect(locked(remove)).rejects.toThrow('does not report how many rows a statement wrote');
      expect(await plain.count(Task)).toBe(1);
    });

    it('inserts in a transaction, although a row of another entity with the same id is loaded meanwhile', async () => {
      await plain.insert(Comment, { id: 2, taskId: 2 });
      const { getMany } = SelectQueryBuilder.prototype;
      jest.spyOn(SelectQueryBuilder.prototype, 'getMany').mockImplementationOnce(async function (
        this: SelectQueryBuilder<Task>,
      ) {
        const rows = await getMany.call(this);
        await manager.find(Comment);
        return rows;
      });
      await locked(() => manager.save(Task, { id: 2 }), 2);
      const verbs = sent.take().map((sql) => sql.split(' ')[0]);
      expect(verbs.filter((verb) => verb !== 'SELECT')).toEqual(['START', 'INSERT', 'COMMIT']);
    });
  });
});
