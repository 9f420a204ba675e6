// The query that looks for a second spelling after a save() without changes: which columns it trusts, and its failures.
import {
  Column,
  Entity,
  type EntityManager,
  Index,
  ManyToOne,
  PrimaryColumn,
  PrimaryGeneratedColumn,
  type QueryRunner,
} from 'typeorm';

import { FencedBy, LockTokenColumn } from 'nestjs-distributed-lock/typeorm';

import { describeOnDatabases } from '../../../support/databases.js';
import { Opened } from '../../../support/opened.js';
import { type Owner, Owners } from '../../../support/owners.js';
import { withCollations } from './spellings.js';

abstract class Row {
  @PrimaryColumn('int') id!: number;
  @Column('int', { default: 0 }) paid!: number;
  @LockTokenColumn() lockToken?: number;
}

@Entity()
@FencedBy('coupon:<code>')
class Coupon extends Row {
  @Column('citext', { unique: true }) code!: string;
}

@Entity()
@FencedBy('voucher:<code>')
class Voucher extends Row {
  @Index({ unique: true }) @Column('citext') code!: string;
}

@Entity()
class Country {
  @PrimaryColumn('citext') code!: string;
}

@Entity()
@FencedBy('tax:<country.code>')
class Tax extends Row {
  @ManyToOne(() => Country, { createForeignKeyConstraints: false }) country!: Country;
}

@Entity()
@FencedBy('remark:<code>')
class Remark extends Row {
  @Index() @Column('citext') code!: string;
}

@Entity()
class Receipt {
  @PrimaryGeneratedColumn() id!: number;
  @ManyToOne(() => Coupon, { cascade: true }) coupon!: Coupon;
}

const ANOTHER_SPELLING = { code: 'UNFENCED_WRITE', message: expect.stringContaining('another spelling') };

describeOnDatabases(['postgres'], 'A save() without changes', (start) => {
  const opened = new Opened();
  let owners: Owners, owner: Owner, manager: EntityManager;

  const coupon = () => ({ id: 1, code: 'AB', paid: 0 });
  const saveUnder = (key: string, entity: new () => Row, row: object = coupon()) =>
    owner.locks.withLock(key, () => manager.save(entity, { ...row }));

  beforeAll(async () => {
    owners = await Owners.on(await start().then(withCollations), [
      Coupon,
      Voucher,
      Country,
      Tax,
      Remark,
      Receipt,
    ]);
    owner = await owners.add();
    ({ manager } = owner.dataSource);
    await saveUnder('coupon:AB', Coupon);
  });
  afterEach(() => jest.restoreAllMocks());
  afterAll(() => owners.stop());

  function beforeQuery(pattern: RegExp, work: (runner: QueryRunner) => unknown): void {
    owner.dataSource.subscribers.push({
      beforeQuery: ({ query, queryRunner }) =>
        pattern.test(query) ? (work(queryRunner) as Promise<unknown>) : undefined,
    });
    opened.atEnd(async () => owner.dataSource.subscribers.pop());
  }

  it.each<[string, string, new () => Row, object]>([
    ['a unique column', 'coupon', Coupon, coupon()],
    ['a unique index', 'voucher', Voucher, coupon()],
    ['a relation', 'tax', Tax, { id: 1, country: { code: 'AB' } }],
  ])('is rejected under another spelling of %s', async (_, prefix, entity, row) => {
    await saveUnder(`${prefix}:AB`, entity, row);
    await expect(saveUnder(`${prefix}:ab`, entity, row)).rejects.toMatchObject(ANOTHER_SPELLING);
  });

  it('passes under another spelling of a column that identifies nothing', async () => {
    await saveUnder('remark:AB', Remark);
    expect(await saveUnder('remark:ab', Remark)).toMatchObject(coupon());
  });

  it('passes under the lock of another entity', async () => {
    expect(await saveUnder('report', Coupon)).toMatchObject(coupon());
  });

  it('passes if the application supplies the query runner, which the guard then does not know', async () => {
    const runner = owner.dataSource.createQueryRunner();
    await owner.locks.withLock('coupon:CD', async () => {
      jest.spyOn(owner.dataSource, 'createQueryRunner').mockReturnValueOnce(runner);
      expect(await manager.save(Coupon, coupon())).toMatchObject(coupon());
    });
  });

  it('releases the connection of its check', async () => {
    const runners: QueryRunner[] = [];
    beforeQuery(/held_key_index/, (runner) => void runners.push(runner));
    await saveUnder('coupon:CD', Coupon);
    expect(runners.map(({ isReleased }) => isReleased)).toEqual([true]);
  });

  it('does not let its transaction commit, although the application catches the rejection', async () => {
    const work = async (inner: EntityManager) => {
      await inner.insert(Receipt, {});
      await inner.save(Coupon, coupon()).catch(() => undefined);
    };
    const paying = owner.locks.withLock('coupon:ab', () => manager.transaction(work));
    await expect(paying).rejects.toMatchObject({ code: 'FENCED_OUT', cause: ANOTHER_SPELLING });
    expect(await manager.count(Receipt)).toBe(0);
  });

  it('fails if its spelling cannot be checked', async () => {
    const failure = new Error('The connection has failed.');
    beforeQuery(/held_key_index/, () => Promise.reject(failure));
    await expect(saveUnder('coupon:ab', Coupon)).rejects.toBe(failure);
  });

  it('keeps its result if another statement has failed its transaction', async () => {
    const runner = owner.dataSource.createQueryRunner();
    opened.atEnd(() => runner.release());
    owner.dataSource.subscribers.push({
      afterLoad: () => runner.query('SELECT 1 / 0').catch(() => undefined),
    });
    opened.atEnd(async () => owner.dataSource.subscribers.pop());
    await owner.locks.withLock('coupon:ab', async () => {
      await runner.startTransaction();
      expect(await runner.manager.save(Coupon, coupon())).toMatchObject(coupon());
      await runner.rollbackTransaction();
    });
  });

  it("is rejected at COMMIT if the application has replaced the runner's commitTransaction()", async () => {
    const runner = owner.dataSource.createQueryRunner();
    opened.atEnd(() => runner.release());
    const { commitTransaction } = Object.getPrototypeOf(runner) as QueryRunner;
    jest.spyOn(runner, 'commitTransaction').mockImplementation(() => commitTransaction.call(runner));
    const save = () => runner.manager.save(Receipt, { coupon: coupon() });
    await expect(owner.locks.withLock('coupon:ab', save)).rejects.toMatchObject(ANOTHER_SPELLING);
    expect(await manager.count(Receipt)).toBe(0);
  });
});
