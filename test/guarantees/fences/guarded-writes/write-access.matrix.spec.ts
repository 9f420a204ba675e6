// Which locks a write needs, and what it costs, if its row is new or missing, or the call does not give its key.
import {
  Column,
  Entity,
  type EntityManager,
  type EntitySubscriberInterface,
  JoinTable,
  ManyToMany,
  ManyToOne,
  PrimaryColumn,
  PrimaryGeneratedColumn,
} from 'typeorm';

import type { Lease } from 'nestjs-distributed-lock';
import { FencedBy, LockTokenColumn, readAndFence, unfenced } from 'nestjs-distributed-lock/typeorm';

import { describeOnDatabases } from '../../../support/databases.js';
import { type Owner, Owners } from '../../../support/owners.js';
import { SentStatements } from '../../../support/sent-statements.js';

const FENCED_OUT = { code: 'FENCED_OUT' };
const NO_FOREIGN_KEY = { createForeignKeyConstraints: false };

@Entity()
class Tag {
  @PrimaryColumn('int') id!: number;
}

@FencedBy('task:<id>')
class Task {
  @PrimaryColumn('int') id!: number;
  @Column('int', { default: 0 }) hours!: number;
  @LockTokenColumn() lockToken?: number;
}

@Entity()
@FencedBy('milestone:<id>')
class Milestone extends Task {}
// TypeORM lists entities in the order of their declaration, so this base class comes after its subclass.
Entity()(Task);

@Entity()
@FencedBy('task:<taskId>')
class Comment {
  @PrimaryColumn('int') id!: number;
  @Column('int') taskId!: number;
  @Column('int', { default: 0 }) likes!: number;
  @LockTokenColumn() lockToken?: number;
}

@Entity()
@FencedBy('task:<task.id>')
class Attachment {
  @PrimaryColumn('int') id!: number;
  @ManyToOne(() => Task, NO_FOREIGN_KEY) task?: Task;
  @Column('int', { default: 0 }) size!: number;
  @LockTokenColumn() lockToken?: number;
}

@Entity()
@FencedBy('board:<id>')
class Board {
  @PrimaryGeneratedColumn() id!: number;
  @Column('text', { unique: true }) name!: string;
  @Column('int', { default: 0 }) width!: number;
  @ManyToMany(() => Tag, NO_FOREIGN_KEY) @JoinTable() tags?: Tag[];
  @LockTokenColumn() lockToken?: number;
}

describeOnDatabases(['sqlite', 'postgres'], 'A write', (start) => {
  const sent = new SentStatements();
  let owners: Owners, owner: Owner, successor: Owner;
  let manager: EntityManager, plain: EntityManager;

  beforeAll(async () => {
    owners = await Owners.on(await start(), [Tag, Task, Milestone, Comment, Attachment, Board]);
    [owner, successor] = [await owners.add({}, { logger: sent }), await owners.add()];
    ({ manager } = owner.dataSource);
    ({ manager: plain } = (await owners.add({ plain: true })).dataSource);
    await locked('task:1', async () => undefined); // the first lock runs the self-test
  });
  beforeEach(async () => {
    for (const table of ['task', 'milestone', 'comment', 'attachment', 'board', 'board_tags_tag'])
      await plain.query(`DELETE FROM ${table}`);
    await plain.insert(Task, [{ id: 1 }, { id: 2 }, { id: 3 }]);
    await plain.insert(Comment, { id: 1, taskId: 2 });
  });
  afterEach(() => jest.restoreAllMocks());
  afterAll(() => owners.stop());

  const locked = <T>(keys: string | string[], work: () => Promise<T>) =>
    owner.locks.withLock([keys].flat(), { ttlMs: 120_000 }, work);
  const hours = async () => (await plain.findOneByOrFail(Task, { id: 1 })).hours;
  const lose = async (lease: Lease) => (await owners.takeOver(lease, successor)).release();
  const newBoard = async () => (await plain.save(Board, { name: 'plans' })).id;

  async function asStaleOwner(key: string, work: () => Promise<unknown>, by = owner): Promise<unknown> {
    const stale = await owners.hold(by, key);
    await lose(stale);
    return stale.run(work).finally(() => stale.release());
  }

  async function withSubscriber(subscriber: EntitySubscriberInterface, work: () => Promise<unknown>) {
    owner.dataSource.subscribers.push(subscriber);
    await work().finally(() => owner.dataSource.subscribers.pop());
  }

  describe('of a new row', () => {
    it('needs no lock inside unfenced(), although its key has been locked before', async () => {
      await locked('task:4', async () => undefined);
      await expect(manager.save(Task, { id: 4 })).rejects.toMatchObject({ code: 'UNFENCED_WRITE' });
      await unfenced('an import', () => manager.save(Task, { id: 4 }));
      expect(await plain.countBy(Task, { id: 4 })).toBe(1);
    });

    it('needs the lock of its own class, not that of its base class', async () => {
      const save = () => manager.save(Milestone, { id: 1 });
      await expect(asStaleOwner('milestone:1', save)).rejects.toMatchObject(FENCED_OUT);
      await locked('milestone:1', save);
      expect(await plain.count(Milestone)).toBe(1);
    });

    it('may repeat its key in an update of its transaction, under the lock of another row', async () => {
      await locked('task:1', () =>
        manager.transaction(async (inner) => {
          await inner.insert(Comment, { id: 2, taskId: 50 });
          await inner.update(Comment, 2, { taskId: 50, likes: 1 });
        }),
      );
      expect(await plain.findOneBy(Comment, { id: 2 })).toMatchObject({ likes: 1 });
    });

    it('can be shown as SQL after a subscriber has rejected it', async () => {
      const task = manager.create(Task, { id: 4 });
      const rejecting = { beforeInsert: () => Promise.reject(new Error('It has no hours.')) };
      await withSubscriber(rejecting, () =>
        locked(['task:4', 'task:5'], async () => {
          await expect(manager.save(task)).rejects.toThrow('It has no hours.');
          const insert = manager.createQueryBuilder().insert().into(Task).values(task);
          expect(insert.getSql()).toMatch(/^INSERT INTO "task"/);
        }),
      );
    });
  });

  describe('of an object that was read under an earlier lock', () => {
    it.each(['save', 'remove'] as const)('is rejected in %s()', async (method) => {
      const task = await locked('task:1', () => manager.findOneByOrFail(Task, { id: 1 }));
      task.hours = 1;
      const write = () => (method === 'save' ? manager.save(task) : manager.remove(task));
      await expect(locked('task:1', write)).rejects.toMatchObject(FENCED_OUT);
      expect(await hours()).toBe(0);
    });

    it('is rejected also after the object has served as the values of an update()', async () => {
      const task = await locked('task:1', () => manager.findOneByOrFail(Task, { id: 1 }));
      task.hours = 1;
      await withSubscriber({ afterUpdate: () => undefined }, () =>
        locked('task:1', async () => {
          await manager.update(Task, { hours: 99 }, task);
          await expect(manager.save(task)).rejects.toMatchObject(FENCED_OUT);
        }),
      );
      expect(await hours()).toBe(0);
    });
  });

  describe('by update()', () => {
    it('can select its row by the token', async () => {
      await using lease = await owners.hold(owner, 'task:1');
      const update = (lockToken: number, hours: number) =>
        lease.run(() => manager.update(Task, { id: 1, lockToken }, { hours }));
      await update(0, 1);
      expect(await update(0, 2)).toMatchObject({ affected: 0 });
      expect(await update(lease.token, 3)).toMatchObject({ affected: 1 });
      expect(await hours()).toBe(3);
    });

    it.each([{}, undefined])('only checks the fence if its values are %p', async (values) => {
      const builder = () => manager.createQueryBuilder().update(Task).where({ id: 1 });
      const update = () =>
        builder()
          .set(values as never)
          .execute();
      expect(await locked('task:1', update)).toMatchObject({ affected: 1 });
      await expect(asStaleOwner('task:1', update)).rejects.toMatchObject(FENCED_OUT);
    });

    it('carries the token of the stored key, whichever key the object of whereEntity() has', async () => {
      const builder = manager.createQueryBuilder().update(Comment).set({ likes: 1 });
      const comment = manager.create(Comment, { id: 1, taskId: 1 });
      await locked(['task:1', 'task:2'], () => builder.whereEntity(comment).execute());
      expect(await plain.findOneBy(Comment, { id: 1 })).toMatchObject({ taskId: 2, likes: 1 });
    });
  });

  describe('by save() of an object without its lock key', () => {
    it('needs only the lock of the stored key if nothing has changed', async () => {
      const save = () =>
        manager.transaction(async (inner) => {
          await inner.save(Comment, { id: 1, likes: 0 });
          await inner.upsert(Tag, { id: 1 }, ['id']);
        });
      await locked('task:2', () => asStaleOwner('task:1', save));
      await expect(locked('task:1', () => asStaleOwner('task:2', save))).rejects.toMatchObject(FENCED_OUT);
    });

    it.each([0, 1])('needs all keys of a multi-key lock, also that at index %i', async (index) => {
      await plain.insert(Attachment, { id: 1, task: { id: 2 } });
      await using lease = await owner.locks.acquire(['task:1', 'task:2'], { ttlMs: 120_000 });
      await lose(lease.each[index] as Lease);
      const saving = lease.run(() => manager.save(Attachment, { id: 1, size: 1 }));
      await expect(saving).rejects.toMatchObject(FENCED_OUT);
      expect(await plain.findOneBy(Attachment, { id: 1 })).toMatchObject({ size: 0 });
    });
  });

  it('by save() of three rows reads the fences of their three keys once, and then one for each row', async () => {
    const tasks = [1, 2, 3].map((id) => ({ id, hours: 1 }));
    await locked(['task:1', 'task:2', 'task:3'], () => manager.save(Task, tasks));
    const updates = sent.take().filter((sql) => sql.startsWith('UPDATE "task"'));
    expect(updates.slice(-3).map((sql) => sql.split('lock_fence').length - 1)).toEqual([3, 1, 1]);
  });

  it('by readAndFence() sends one statement to the table of a missing row', async () => {
    sent.take();
    expect(await locked('task:404', () => readAndFence(Task, 404, { manager }))).toBeNull();
    expect(sent.take().filter((sql) => sql.includes('"task"'))).toHaveLength(1);
  });

  it('by relation().remove() finds the lock of a row that is given as an object', async () => {
    const id = await newBoard();
    await plain.createQueryBuilder().relation(Board, 'tags').of(id).add(7);
    const remove = () => manager.createQueryBuilder().relation(Board, 'tags').of({ id }).remove(7);
    await expect(asStaleOwner(`board:${id}`, remove)).rejects.toMatchObject(FENCED_OUT);
    await locked(`board:${id}`, remove);
    expect(await plain.query('SELECT * FROM board_tags_tag')).toEqual([]);
  });

  it('by upsert() without the generated key is reported in observing mode if its owner is stale', async () => {
    jest.spyOn(process, 'emitWarning').mockImplementation();
    const observer = await owners.add({ mode: 'observe' });
    const id = await newBoard();
    const upsert = () => observer.dataSource.manager.upsert(Board, { name: 'plans', width: 1 }, ['name']);
    await asStaleOwner(`board:${id}`, upsert, observer);
    expect(await plain.findOneBy(Board, { id })).toMatchObject({ width: 1 });
    expect(observer.events.filter(({ type }) => type === 'stale-write-passed')).toHaveLength(1);
  });
});
