// A harness that runs a program that the guard rejects, and then the same program with the fix that the error advises.
// In both runs, a concurrent second writer pays the same bill.
import type { LockService } from 'nestjs-distributed-lock';
import { FencedBy, LockTokenColumn, unfenced } from 'nestjs-distributed-lock/typeorm';
import {
  Column,
  type DataSource,
  Entity,
  type EntityManager,
  JoinTable,
  ManyToMany,
  PrimaryGeneratedColumn,
  type Repository,
} from 'typeorm';

import { type DatabaseKind, describeOnDatabases, type TestDatabase } from '../../../support/databases.js';
import { type Owner, Owners } from '../../../support/owners.js';
import { apart } from '../early-reads/contention.js';

@Entity()
export class Tag {
  @PrimaryGeneratedColumn() id!: number;
  @Column('varchar', { default: '' }) name!: string;
}

@Entity()
@FencedBy('bill:<id>')
export class Bill {
  @PrimaryGeneratedColumn() id!: number;
  @Column('varchar', { unique: true, nullable: true }) ref!: string;
  @Column('varchar', { default: 'OPEN' }) status!: string;
  @Column('int', { default: 100 }) due!: number;
  @Column('varchar', { default: '' }) note!: string;
  @ManyToMany(() => Tag) @JoinTable() tags!: Tag[];
  @LockTokenColumn() lockToken!: number;
}

@Entity()
@FencedBy('bill:<bill>')
export class Receipt {
  @PrimaryGeneratedColumn() id!: number;
  @Column('int', { nullable: true }) bill!: number;
  @Column('int', { default: 0 }) amount!: number;
  @LockTokenColumn() lockToken!: number;
}

export interface Scene {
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
  /** Lets the second writer pay 30. It pays now, or after the program has ended if the program holds the lock. */
  race(): Promise<void>;
}

export interface Case {
  readonly mistake: string;
  /** The advice in the guard's message. `run` applies this advice when `isFixed` is true. */
  readonly advice: string;
  /** Starts the program's replica and the second writer's, if they need other options than the default. */
  replica?(owners: Owners, isFixed: boolean): Promise<Owner>;
  /** True if `replica` starts only the program's replica, and the second writer's replica keeps the default options. */
  readonly isSecondWriterAsUsual?: boolean;
  /** The one dialect on which the mistake exists. */
  readonly dialect?: TestDatabase['dialect'];
  run(scene: Scene, isFixed: boolean): Promise<unknown>;
  /** The expected values of the bill after the fixed program, apart from the second writer's payment. */
  readonly bill?: Partial<Bill>;
  /** The amounts of the receipts of the bill and of the spare bill. */
  readonly receipts?: readonly [number[], number[]];
}

export const WITH_FEE = { due: 75 };

/** Reads the bill, and writes it back with a fee of 5 added. */
export async function addFee({ id, load, race, dataSource }: Scene, manager = dataSource.manager) {
  const { due } = await load(manager);
  await race();
  await manager.update(Bill, id, { due: due + 5 });
}

/**
 * Makes the `@Locked` methods of a hand-made object use the test's `LockService`, by setting the property that Nest
 * would inject.
 */
export function withLocks<T extends object>(service: T, { locks }: Scene): T {
  return Object.assign(service, { [Symbol.for('nestjs-distributed-lock/locks')]: locks });
}

/**
 * A task queue that starts each task in the async context of the code that dequeues it, not of the code that added it,
 * as p-queue does.
 */
export class Queue {
  readonly #waiting: (() => void)[] = [];
  add<T>(task: () => Promise<T>): Promise<T> {
    return new Promise((done) => this.#waiting.push(() => done(task())));
  }
  start() {
    return apart(async () => this.startHere());
  }
  /** Starts the next task in the async context of the caller. */
  startHere() {
    this.#waiting.shift()?.();
  }
}

export function describeAdvice(
  title: string,
  cases: readonly Case[],
  databases: readonly DatabaseKind[] = ['postgres', 'mariadb'],
): void {
  describeOnDatabases(databases, title, (start, dialect) => {
    let owners: Owners;
    const logged: string[] = [];

    beforeAll(async () => {
      jest.spyOn(process, 'emitWarning').mockImplementation((warning) => void logged.push(String(warning)));
      owners = await Owners.on(await start(), [Bill, Receipt, Tag]);
    });
    afterAll(() => owners.stop());

    /** Runs the program on new rows. Returns the guard's messages, and the rows after the second writer's payment. */
    async function play(
      { run, replica = () => owners.add(), isSecondWriterAsUsual }: Case,
      isFixed: boolean,
    ) {
      const owner = await replica(owners, isFixed);
      const second = await (isSecondWriterAsUsual ? owners.add() : replica(owners, isFixed));
      try {
        return await playOn(owner, second, (scene) => run(scene, isFixed));
      } finally {
        for (const each of [owner, second]) await each.stop();
      }
    }

    async function playOn(owner: Owner, second: Owner, run: (scene: Scene) => Promise<unknown>) {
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
      events.length = logged.length = 0;
      const error = await apart(() => run(scene)).then(
        () => undefined,
        (thrown) => `${thrown.message} ${thrown.cause?.message}`,
      );
      const fixes = events.flatMap((event) => (event.type === 'guard-violation' ? event.fix : []));
      const warnings = [...fixes, ...logged].join();
      await race();
      const amountsOf = async (bill: number) => (await receipts.findBy({ bill })).map(({ amount }) => amount);
      return {
        error,
        warnings,
        bill: await scene.load(),
        receipts: [await amountsOf(id), await amountsOf(spare)],
      };
    }

    it.each(cases.filter((one) => (one.dialect ?? dialect) === dialect))(
      'is safe for a program that $mistake: $advice',
      async (one) => {
        const { advice, bill, receipts = [[], []] } = one;
        const wrong = await play(one, false);
        expect(wrong.error ?? wrong.warnings).toContain(advice);

        expect(await play(one, true)).toMatchObject({
          error: undefined,
          warnings: expect.not.stringContaining(advice),
          bill: { status: 'PAID', due: 70, note: '', ...bill },
          receipts,
        });
      },
    );
  });
}
