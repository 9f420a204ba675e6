// The guard's advice on stale reads, missing locks and writes that it cannot guard.
import { keepContext, Locked, lockKey, LockService } from 'nestjs-distributed-lock';
import { guardDataSource, unfenced } from 'nestjs-distributed-lock/typeorm';
import { type EntityManager, In, type Repository } from 'typeorm';

import {
  addFee,
  Bill,
  type Case,
  describeAdvice,
  Queue,
  Receipt,
  Tag,
  WITH_FEE,
  withLocks,
} from './guard-advice.js';

const STALE_READS: Case[] = [
  {
    mistake: 'marks a listed bill as overdue',
    advice: 'load the entity again under the lock, and repeat your checks',
    async run({ id, bills, locked, load, race }, isFixed) {
      const listed = await load();
      await race();
      await locked(async () => {
        const { status } = isFixed ? await load() : listed;
        if (status === 'OPEN') await bills.update(id, { status: 'OVERDUE' });
      });
    },
  },
  {
    mistake: 'marks a listed bill as overdue',
    advice: 'each value that you checked or computed from in its criteria',
    async run({ id, bills, locked, load, race }, isFixed) {
      const { status } = await load();
      await race();
      await locked(() => bills.update(isFixed ? { id, status } : id, { status: 'OVERDUE' }));
    },
  },
  {
    mistake: 'computes a fee from an early read',
    advice: 'and test `affected`',
    async run({ id, bills, locked, load, race }, isFixed) {
      for (let affected; !affected;) {
        const { due } = await load();
        await race();
        ({ affected } = await locked(() => bills.update(isFixed ? { id, due } : id, { due: due + 5 })));
      }
    },
    bill: WITH_FEE,
  },
  {
    mistake: 'saves an object of an earlier lock',
    advice: 'Read the row again inside this lock',
    async run({ bills, locked, load, race }, isFixed) {
      const first = await locked(() => load());
      await race();
      await locked(async () => {
        const bill = isFixed ? await load() : first;
        await bills.save(Object.assign(bill, { due: bill.due + 5 }));
      });
    },
    bill: WITH_FEE,
  },
  {
    mistake: 'passes an old token under a new lock',
    advice: 'Omit expectedLockToken, which is for code without the lock, and load the row again',
    async run({ id, locks, bills, locked, load, race }, isFixed) {
      const [old, token] = await locks.withLock(
        `bill:${id}`,
        async (lease) => [await load(), lease.token] as const,
      );
      await race();
      await locked(async () => {
        const { due } = isFixed ? await load() : old;
        await bills.save({ id, due: due + 5 }, isFixed ? {} : { data: { expectedLockToken: token } });
      });
    },
    bill: WITH_FEE,
  },
  {
    mistake: 'writes after its lock was taken over',
    advice: 'Stop here and read the data again',
    async run(scene, isFixed) {
      const { id, locks, owners, second, bills, locked, load, race } = scene;
      const paused = locks.withLock(`bill:${id}`, async (lease) => {
        const { due } = await load();
        await (await owners.takeOver(lease, second)).release();
        await race();
        await bills.update(id, { due: due + 5 });
      });
      await (isFixed ? paused.catch(() => locked(() => addFee(scene))) : paused);
    },
    bill: WITH_FEE,
  },
];

const MISSING_LOCKS: Case[] = [
  {
    mistake: 'writes without a lock',
    advice: 'on the outermost method that reads or writes the row',
    run: (scene, isFixed) => (isFixed ? scene.locked(() => addFee(scene)) : addFee(scene)),
    bill: WITH_FEE,
  },
  {
    mistake: 'holds a permit',
    advice: 'Lock this key without permits',
    run: (scene, isFixed) =>
      isFixed
        ? scene.locked(() => addFee(scene))
        : scene.locks.withLock(`bill:${scene.id}`, { permits: 2 }, () =>
            scene.bills.update(scene.id, { due: 105 }),
          ),
    bill: WITH_FEE,
  },
  {
    mistake: 'misspells the key',
    advice: "change 'bills:<id>' to 'bill:<id>'",
    async run(scene, isFixed) {
      class Fees {
        @Locked(isFixed ? 'bill:<id>' : 'bills:<id>')
        add(id: number) {
          return addFee({ ...scene, id });
        }
      }
      await withLocks(new Fees(), scene).add(scene.id);
    },
    bill: WITH_FEE,
  },
  {
    mistake: 'locks in another tenant',
    advice: 'Take that lock in the tenant of the row',
    async replica(owners) {
      const owner = await owners.add({ plain: true });
      const locks = new LockService({
        stores: { default: owners.store },
        tenant: () => 'red',
      });
      guardDataSource(owner.dataSource, locks, { tenant: 'red' });
      return { ...owner, locks, stop: () => locks.close(0).then(() => owner.stop()) };
    },
    run: (scene, isFixed) =>
      scene.locks.withLock(`bill:${scene.id}`, { tenant: isFixed ? 'red' : 'blue' }, () => addFee(scene)),
    bill: WITH_FEE,
  },
  {
    mistake: 'writes from a queue',
    advice: 'keepContext(queue)',
    run(scene, isFixed) {
      const plain = new Queue();
      const queue = isFixed ? keepContext(plain) : plain;
      return scene.locked(() => Promise.all([queue.add(() => addFee(scene)), plain.start()]));
    },
    bill: WITH_FEE,
  },
  {
    mistake: 'updates many rows',
    advice:
      'Select the ids first, and write each row under its lock, with the same conditions in the criteria',
    async run({ bills, locked, race }, isFixed) {
      if (!isFixed) return bills.update({ status: 'OPEN' }, { status: 'OVERDUE' });
      const open = await bills.find({ select: { id: true }, where: { status: 'OPEN' } });
      await race();
      for (const { id } of open)
        await locked(() => bills.update({ id, status: 'OPEN' }, { status: 'OVERDUE' }), id);
    },
  },
  ...Object.entries<(bills: Repository<Bill>, ids: number[]) => Promise<unknown>>({
    'a list of ids': (bills, ids) => bills.update(ids, { note: 'sent' }),
    'In()': (bills, ids) => bills.update({ id: In(ids) }, { note: 'sent' }),
    'IN in SQL': (bills, ids) =>
      bills.createQueryBuilder().update({ note: 'sent' }).where('id IN (:...ids)', { ids }).execute(),
  }).map(([criteria, update]): Case => ({
    mistake: `updates rows by ${criteria} under the lock of their parent`,
    advice: 'write each row under its lock',
    run: ({ bills, id, spare, locks, locked, race }, isFixed) =>
      locks.withLock(lockKey('program:<programId>')({ programId: 'p' }), async () => {
        if (!isFixed) return update(bills, [id, spare]);
        await race();
        for (const one of [id, spare]) await locked(() => update(bills, [one]), one);
        return undefined;
      }),
    bill: { note: 'sent' },
  })),
  {
    mistake: 'updates one row under the lock of its parent',
    advice: `This call holds "program:p". Put @Locked('bill:<0>')`,
    run: (scene, isFixed) =>
      scene.locks.withLock(lockKey('program:<programId>')({ programId: 'p' }), () =>
        isFixed ? scene.locked(() => addFee(scene)) : addFee(scene),
      ),
    bill: WITH_FEE,
  },
  {
    mistake: 'updates many rows that no locked call uses',
    advice: "Only if no locked call uses these rows meanwhile, use unfenced('why'",
    async run({ bills, race }, isFixed) {
      const archive = () => bills.update({ status: 'VOID' }, { note: 'archived' });
      await Promise.all([isFixed ? unfenced('void bills are final', archive) : archive(), race()]);
    },
  },
  {
    mistake: 'numbers a new row by its id',
    advice: 'If you have just inserted the row, do both writes in one transaction',
    run({ dataSource, race }, isFixed) {
      const issue = async (manager: EntityManager) => {
        const bill = await manager.save(Bill, {});
        await race();
        await manager.save(Bill, Object.assign(bill, { note: `B-${bill.id}` }));
      };
      return isFixed ? dataSource.transaction(issue) : issue(dataSource.manager);
    },
  },
  {
    mistake: 'upserts by an external key',
    advice: 'Insert with orIgnore(), find the id by the unique column, and update the row under its lock',
    async run({ id: known, bills, locked, race }, isFixed) {
      const ref = `ref ${known}`;
      if (!isFixed) return bills.upsert({ ref, note: 'imported' }, ['ref']);
      await bills.createQueryBuilder().insert().values({ ref, note: 'imported' }).orIgnore().execute();
      const { id } = await bills.findOneByOrFail({ ref });
      await race();
      await locked(() => bills.update(id, { note: 'imported' }), id);
    },
    bill: { note: 'imported' },
  },
  {
    mistake: 'inserts under a key that has been locked',
    advice: 'on the method that inserts it',
    async run({ id, receipts, locked, load, race }, isFixed) {
      await race();
      const issue = async () => receipts.insert({ bill: id, amount: (await load()).due });
      await (isFixed ? locked(issue) : issue());
    },
    receipts: [[70], []],
  },
  {
    mistake: 'inserts a row without its key',
    advice: 'give all its parts, and write under that lock',
    async run({ id, receipts, locked, race }, isFixed) {
      await race();
      await (isFixed
        ? locked(() => receipts.insert({ bill: id, amount: 1 }))
        : receipts.insert({ amount: 1 }));
    },
    receipts: [[1], []],
  },
];

const UNGUARDABLE: Case[] = [
  {
    mistake: 'updates with raw SQL',
    advice: 'Use save(), update() or an update query builder under the lock',
    run: (scene, isFixed) =>
      scene.locked(() => (isFixed ? addFee(scene) : scene.dataSource.query('UPDATE bill SET due = due + 5'))),
    bill: WITH_FEE,
  },
  {
    mistake: 'inserts with raw SQL',
    advice: "Use save() or insert() with the entity's values under the lock",
    run: ({ id, dataSource, receipts, locked, race }, isFixed) =>
      locked(async () => {
        await race();
        if (isFixed) await receipts.insert({ bill: id, amount: 1 });
        else await dataSource.query(`INSERT INTO receipt (bill, amount) VALUES (${id}, 1)`);
      }),
    receipts: [[1], []],
  },
  {
    mistake: 'upserts with raw SQL',
    advice: 'Use upsert() with a column to update',
    run: ({ id, dataSource, bills, locked, race }, isFixed) =>
      locked(async () => {
        await race();
        const clause =
          dataSource.options.type === 'postgres' ? 'CONFLICT (id) DO UPDATE SET' : 'DUPLICATE KEY UPDATE';
        if (isFixed) await bills.upsert({ ref: `ref ${id}`, note: 'new' }, ['ref']);
        else await dataSource.query(`INSERT INTO bill (id) VALUES (${id}) ON ${clause} note = 'new'`);
      }),
    bill: { note: 'new' },
  },
  ...(
    [
      ['deletes with raw SQL', 'Use delete() or remove() under the lock', 'DELETE FROM receipt'],
      ['truncates a table', 'Use delete() under the lock', 'TRUNCATE TABLE receipt'],
    ] as const
  ).map(([mistake, advice, sql]): Case => ({
    mistake,
    advice,
    async run({ id, spare, dataSource, receipts, locked, race }, isFixed) {
      for (const bill of [id, spare]) await locked(() => receipts.insert({ bill }), bill);
      await race();
      await locked(() => (isFixed ? receipts.delete({ bill: id }) : dataSource.query(sql)));
    },
    receipts: [[], [0]],
  })),
  {
    mistake: 'changes a many-to-many relation without a transaction',
    advice: 'omit { transaction: false }',
    async run({ id, dataSource, bills, locked, race }, isFixed) {
      const tags = [await dataSource.manager.save(Tag, {})];
      await locked(async () => {
        const bill = await bills.findOneOrFail({ where: { id }, relations: { tags: true } });
        await race();
        await bills.save(Object.assign(bill, { tags }), isFixed ? {} : { transaction: false });
      });
      expect(await bills.countBy({ tags })).toBe(1);
    },
  },
  {
    mistake: 'moves a row to another lock',
    advice: 'Lock both keys. Then load this row, insert a new one and remove this one, in one transaction',
    async run({ id, spare, locks, dataSource, receipts, locked, race }, isFixed) {
      const receipt = await locked(() => receipts.save({ bill: id, amount: 9 }));
      if (!isFixed) return locked(() => receipts.update(receipt.id, { bill: spare }));
      await locks.withLock([`bill:${id}`, `bill:${spare}`], () =>
        dataSource.transaction(async (manager) => {
          const old = await manager.findOneByOrFail(Receipt, { id: receipt.id });
          await race();
          await manager.insert(Receipt, { bill: spare, amount: old.amount });
          await manager.remove(old);
        }),
      );
    },
    receipts: [[], [9]],
  },
];

describeAdvice('the advice of the guard', [...STALE_READS, ...MISSING_LOCKS, ...UNGUARDABLE]);
