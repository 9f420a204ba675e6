// Each fix that a message of the guard names is applied to the rejected program, beside a second writer who pays the bill.
import { keepContext, type LockService } from 'nestjs-distributed-lock';
import { FencedBy, fencedTransaction, LockTokenColumn, unfenced } from 'nestjs-distributed-lock/typeorm';
import {
  Column,
  type DataSource,
  Entity,
  type EntityManager,
  PrimaryGeneratedColumn,
  type Repository,
} from 'typeorm';

import { describeOnDatabases } from '../../support/databases.js';
import { type Owner, Owners } from '../../support/owners.js';
import { apart } from './contention.js';

@Entity()
@FencedBy('bill:<id>')
class Bill {
  @PrimaryGeneratedColumn() id!: number;
  @Column('varchar', { unique: true, nullable: true }) ref!: string;
  @Column('varchar', { default: 'OPEN' }) status!: string;
  @Column('int', { default: 100 }) due!: number;
  @Column('varchar', { default: '' }) note!: string;
  @LockTokenColumn() lockToken!: number;
}

@Entity()
@FencedBy('bill:<bill>')
class Receipt {
  @PrimaryGeneratedColumn() id!: number;
  @Column('int', { nullable: true }) bill!: number;
  @Column('int', { default: 0 }) amount!: number;
  @LockTokenColumn() lockToken!: number;
}

interface Scene {
  readonly id: number;
  /** A second bill, which only the program writes. */
  readonly spare: number;
  readonly owners: Owners;
  readonly second: Owner;
  readonly locks: LockService;
  readonly dataSource: DataSource;
  readonly bills: Repository<Bill>;
  readonly receipts: Repository<Receipt>;
  locked<T>(work: () => Promise<T>, id?: number): Promise<T>;
  load(manager?: EntityManager): Promise<Bill>;
  /** The second writer pays 30 now, or after the program if that holds the lock. */
  race(): Promise<void>;
}

interface Case {
  readonly mistake: string;
  /** The part of the message that `run` follows if `isFixed`. */
  readonly advice: string;
  run(scene: Scene, isFixed: boolean): Promise<unknown>;
  /** How the fixed program leaves the bill, besides the payment. */
  readonly bill?: Partial<Bill>;
  /** The amounts of the receipts of the bill and of the spare bill. */
  readonly receipts?: readonly [number[], number[]];
}

const WITH_FEE = { due: 75 };

/** Adds a fee of 5 to what it reads. */
async function addFee({ id, load, race, dataSource }: Scene, manager = dataSource.manager) {
  const { due } = await load(manager);
  await race();
  await manager.update(Bill, id, { due: due + 5 });
}

/** Starts each task from the end of the previous one, as p-queue does. */
class Queue {
  readonly #waiting: (() => void)[] = [];
  add<T>(task: () => Promise<T>): Promise<T> {
    return new Promise((done) => this.#waiting.push(() => done(task())));
  }
  start() {
    return apart(async () => this.#waiting.shift()?.());
  }
}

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

const TRANSACTIONS: Case[] = [
  {
    mistake: 'bypasses its transaction',
    advice: 'Use the manager of the transaction',
    run: (scene, isFixed) =>
      scene.locked(() =>
        scene.dataSource.transaction((manager) => addFee(scene, isFixed ? manager : undefined)),
      ),
    bill: WITH_FEE,
  },
  {
    mistake: 'locks under an older snapshot',
    advice: 'Lock first',
    run(scene, isFixed) {
      const { id, locks, dataSource, locked, race } = scene;
      if (isFixed)
        return locked(() => dataSource.transaction('REPEATABLE READ', (manager) => addFee(scene, manager)));
      return dataSource.transaction('REPEATABLE READ', async (manager) => {
        await manager.count(Bill);
        await race();
        await locks.withLock(`bill:${id}`, { transaction: manager }, () => addFee(scene, manager));
      });
    },
    bill: WITH_FEE,
  },
  {
    mistake: 'transfers in two transactions',
    advice: 'in one transaction: fencedTransaction(',
    async run(scene, isFixed) {
      const { id, spare, locks, dataSource } = scene;
      const transfer = async (manager: EntityManager) => {
        await manager.decrement(Bill, { id: spare }, 'due', 5);
        await addFee(scene, manager);
      };
      await locks.withLock([`bill:${id}`, `bill:${spare}`], () =>
        isFixed ? fencedTransaction(transfer) : transfer(dataSource.manager),
      );
    },
    bill: WITH_FEE,
  },
];

describeOnDatabases(['postgres', 'mariadb'], 'the advice of the guard', (start) => {
  let owners: Owners;
  let owner: Owner;
  let second: Owner;

  beforeAll(async () => {
    jest.spyOn(process, 'emitWarning').mockImplementation();
    owners = await Owners.on(await start(), [Bill, Receipt]);
    [owner, second] = [await owners.add(), await owners.add()];
  });
  afterAll(() => owners.stop());

  /** Runs the program on new rows. Returns what the guard has told it, and the rows after the second writer's payment. */
  async function play(run: Case['run'], isFixed: boolean) {
    const { locks, dataSource, events } = owner;
    const [bills, receipts] = [owner.repository(Bill), owner.repository(Receipt)];
    const [{ id }, { id: spare }] = await apart(
      () => bills.save([{}, { status: 'VOID' }]) as Promise<[Bill, Bill]>,
    );
    await unfenced('the test prepares its rows', () => bills.update(id, { ref: `ref ${id}` }));
    let isPaid = false;
    const pay = async () => {
      const bill = await second.repository(Bill).findOneByOrFail({ id });
      await second.repository(Bill).save({ ...bill, status: 'PAID', due: bill.due - 30 });
      isPaid = true;
    };
    const race = async () => {
      if (isPaid) return;
      await apart(() => second.locks.withLock(`bill:${id}`, { waitMs: 0 }, pay)).catch((error) => {
        if (error.code !== 'LOCK_TIMEOUT') throw error;
      });
    };
    const scene: Scene = {
      ...{ id, spare, owners, second, locks, dataSource, bills, receipts, race },
      locked: (work, key = id) => locks.withLock(`bill:${key}`, work),
      load: (manager = dataSource.manager) => manager.findOneByOrFail(Bill, { id }),
    };
    events.length = 0;
    const error = await apart(() => run(scene, isFixed)).then(
      () => undefined,
      (thrown) => `${thrown.message} ${thrown.cause?.message}`,
    );
    const warnings = events.flatMap((event) => (event.type === 'guard-violation' ? event.fix : []));
    await race();
    const amountsOf = async (bill: number) => (await receipts.findBy({ bill })).map(({ amount }) => amount);
    return {
      error,
      warnings,
      bill: await scene.load(),
      receipts: [await amountsOf(id), await amountsOf(spare)],
    };
  }

  it.each([...STALE_READS, ...MISSING_LOCKS, ...UNGUARDABLE, ...TRANSACTIONS])(
    'is safe for a program that $mistake: $advice',
    async ({ advice, run, bill, receipts = [[], []] }) => {
      const wrong = await play(run, false);
      expect(wrong.error ?? wrong.warnings.join()).toContain(advice);

      expect(await play(run, true)).toMatchObject({
        error: undefined,
        bill: { status: 'PAID', due: 70, note: '', ...bill },
        receipts,
      });
    },
  );
});
