// An owner that has lost its lock writes entities without `@FencedBy`.
import { Global, Module, type INestApplicationContext } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { Column, DataSource, Entity, PrimaryColumn, PrimaryGeneratedColumn, VersionColumn } from 'typeorm';

import { DistributedLockModule, LockService } from 'nestjs-distributed-lock';
import { createLockTables, unfenced } from 'nestjs-distributed-lock/typeorm';

import { describeOnEachDatabase, type TestDatabase } from '../support/databases.js';
import { Invoice, InvoiceLine, Label } from '../support/invoices.js';
import { elsewhere } from '../support/owners.js';
import { seededRandom } from '../support/seed.js';

@Entity('wallet')
class Wallet {
  @PrimaryColumn('varchar', { length: 40 }) id!: string;
  @Column('varchar', { length: 40, unique: true }) iban!: string;
  @Column('int') cents!: number;
  @Column('decimal', { precision: 10, scale: 2, default: 0 }) fee!: number | string;
  @Column('varchar', { length: 40, default: 'OPEN' }) status!: string;
  @Column({ type: Boolean, default: false }) isBusy!: boolean;
  @Column({ type: Date, nullable: true }) triedAt!: Date | null;
  @VersionColumn() version!: number;
}

@Entity('failure')
class Failure {
  @PrimaryGeneratedColumn() id!: number;
  @Column('varchar', { length: 40 }) wallet!: string;
}

type Step = (row: Wallet) => Promise<unknown>;

for (const [guard, fenced] of [
  ['without a guard', []],
  ['beside fenced entities', [Invoice, InvoiceLine, Label]],
] as const)
  describeOnEachDatabase(`A stale owner of a plain entity, ${guard}`, (start, dialect) => {
    let database: TestDatabase;
    let dataSource: DataSource;
    let app: INestApplicationContext;
    let locks: LockService;
    const statements: string[] = [];
    let count = 0;

    beforeAll(async () => {
      database = await start();
      dataSource = await database.connect({ entities: [Wallet, Failure, ...fenced], synchronize: true });
      await createLockTables(dataSource);
      await dataSource.query('CREATE TABLE note (wallet varchar(40))');
      jest.spyOn(dataSource.logger, 'logQuery').mockImplementation((sql) => void statements.push(sql));
      @Global()
      @Module({ providers: [{ provide: DataSource, useValue: dataSource }], exports: [DataSource] })
      class Database {}
      @Module({ imports: [Database, DistributedLockModule.forRoot({ store: 'memory:' })] })
      class Root {}
      app = await NestFactory.createApplicationContext(Root, { logger: false, abortOnError: false });
      locks = app.get(LockService);
    });
    afterAll(() => app.close().finally(() => database.stop()));

    const wallets = () => dataSource.getRepository(Wallet);
    const load = (id: string) => wallets().findOneByOrFail({ id });
    const set = ({ id }: Wallet, values: Partial<Wallet>) => wallets().update({ id }, values);
    const plusOne = (row: Wallet) => ({ cents: row.cents + 1 });
    const deposit: Step = async ({ id }) => {
      const row = await load(id);
      await wallets().save({ ...row, cents: row.cents + 50, triedAt: new Date(5_000) });
    };
    const nothing: Step = async () => undefined;

    async function open() {
      const id = `w${(count += 1)}`;
      await wallets().insert({ id, iban: `DE-${id}`, cents: 100, triedAt: new Date(1_000) });
      return id;
    }

    /** The owner reads its row, and runs `before`. It loses its lock to `successor`, and runs `after`. */
    async function play(before: Step, successor: Step, after: Step) {
      const id = await open();
      const key = `iban:DE-${id}`;
      let outcome = 'not run';
      const call = locks.withLock(key, async ({ token }) => {
        const row = await load(id);
        await before(row);
        await elsewhere(async () => {
          await locks.forceRelease(key, { token, reason: 'the owner is paused' });
          await locks.withLock(key, () => successor(row));
        });
        outcome = await after(row).then(
          () => 'written',
          (error) => error.code ?? error.message,
        );
      });
      await expect(call).rejects.toMatchObject({ code: 'LEASE_LOST' });
      return { outcome, row: await load(id) };
    }

    const OVERWRITES: Record<string, Step> = {
      'save()': (row) => wallets().save(Object.assign(row, plusOne(row))),
      'save() of a copy': (row) => wallets().save({ ...row, ...plusOne(row) }),
      'save() of a part': (row) => wallets().save({ id: row.id, ...plusOne(row) }),
      'save() that changes another column': (row) => wallets().save({ ...row, status: 'SEEN' }),
      'save() in a transaction': (row) =>
        dataSource.transaction((manager) => manager.save(Wallet, { ...row, ...plusOne(row) })),
      'update()': (row) => set(row, plusOne(row)),
      'update() by another column': (row) => wallets().update({ iban: row.iban }, plusOne(row)),
      'a cloned query builder': (row) =>
        wallets()
          .createQueryBuilder()
          .update()
          .set(plusOne(row))
          .where('id = :id OR iban = :id', { id: row.id })
          .clone()
          .execute(),
      'upsert()': (row) => wallets().upsert({ id: row.id, iban: row.iban, ...plusOne(row) }, ['id']),
      'upsert() by another column': (row) =>
        wallets().upsert({ id: row.id, iban: row.iban, ...plusOne(row) }, ['iban']),
    };

    it.each(Object.entries(OVERWRITES))("keeps its successor's deposit from %s", async (_, write) => {
      const marks: Step = (row) => set(row, { status: 'PAYING' });
      expect(await play(marks, deposit, write)).toMatchObject({ outcome: 'LEASE_LOST', row: { cents: 150 } });
    });

    it.each(Object.entries(OVERWRITES))('writes with %s if nobody came', async (_, write) => {
      expect(await play(nothing, nothing, write)).toMatchObject({ outcome: 'written' });
    });

    it('is rejected after a booking of its own, too', async () => {
      const books: Step = (row) => wallets().save(Object.assign(row, plusOne(row)));
      expect(await play(books, deposit, books)).toMatchObject({ outcome: 'LEASE_LOST', row: { cents: 151 } });
    });

    it('is rejected after a mark of its own in a text column', async () => {
      const marks =
        (status: string): Step =>
        (row) =>
          set(row, { status });
      expect(await play(marks('PAYING'), marks('PAID'), marks('FAILED'))).toMatchObject({
        outcome: 'LEASE_LOST',
        row: { status: 'PAID' },
      });
    });

    it('is rejected after a booking of its own in a decimal column', async () => {
      const books =
        (fee: string): Step =>
        (row) =>
          wallets().save({ id: row.id, fee });
      const { outcome, row } = await play(books('11.50'), books('99.00'), books('12.00'));
      expect([outcome, Number(row.fee)]).toEqual(['LEASE_LOST', 99]);
    });

    it.each<[string, Step, number]>([
      [
        'a value that it has read again without an entity',
        async (row) => {
          const query = wallets().createQueryBuilder().select('cents', 'cents').where({ id: row.id });
          await set(row, plusOne((await query.getRawOne())!));
        },
        151,
      ],
      ['a failure log', ({ id }) => dataSource.manager.insert(Failure, { wallet: id }), 150],
      [
        'a failure mark with its time',
        (row) => set(row, { status: 'FAILED', triedAt: new Date(9_000) }),
        150,
      ],
      [
        'a table that it has not read',
        ({ id }) => dataSource.manager.update(Failure, { wallet: id }, { wallet: 'none' }),
        150,
      ],
      [
        'a table without an entity',
        ({ id }) => dataSource.createQueryBuilder().update('note').set({ wallet: id }).execute(),
        150,
      ],
      ['increment()', ({ id }) => wallets().increment({ id }, 'cents', 1), 151],
      ['a row that it loads again', deposit, 200],
      ['a conditional update', (row) => wallets().update({ id: row.id, cents: 100 }, plusOne(row)), 150],
      ['another row', async (row) => wallets().update({ id: await open() }, plusOne(row)), 150],
      ['a repair under unfenced()', (row) => unfenced('a repair', () => set(row, { cents: 7 })), 7],
    ])('still writes %s beside its successor', async (_, write, cents) => {
      expect(await play(nothing, deposit, write)).toMatchObject({ outcome: 'written', row: { cents } });
    });

    if (dialect === 'postgres')
      it('leaves an upsert with a condition to that condition', async () => {
        const overwriteCondition = { where: { cents: 100 } };
        const upsert: Step = (row) =>
          wallets()
            .createQueryBuilder()
            .insert()
            .values({ id: row.id, iban: row.iban, ...plusOne(row) })
            .orUpdate(['cents'], ['id'], { overwriteCondition })
            .execute();
        expect(await play(nothing, deposit, upsert)).toMatchObject({
          outcome: 'written',
          row: { cents: 150 },
        });
      });

    it.each<[string, Step]>([
      ['increment()', ({ id }) => wallets().increment({ id }, 'cents', 1)],
      [
        'an upsert whose key is SQL, which may have an effect',
        ({ id }) => wallets().upsert({ id: `new-${id}`, iban: () => `'NL-${id}'`, cents: 1 }, ['iban']),
      ],
    ])('reads no row before %s', async (_, write) => {
      await play(nothing, nothing, (row) => ((statements.length = 0), write(row)));
      expect(statements[0]).toMatch(/^(?:UPDATE|INSERT)/);
    });

    it('does not take the values of a transaction that it has rolled back for what it has seen', async () => {
      const rollsBack: Step = ({ id }) =>
        dataSource
          .transaction(async (manager) => {
            await manager.update(Wallet, { id }, { cents: 77 });
            await manager.findOneBy(Wallet, { id });
            throw new Error('rolled back');
          })
          .catch(() => undefined);
      expect(await play(rollsBack, nothing, OVERWRITES['update()']!)).toMatchObject({ outcome: 'written' });
    });

    it('never takes a write of its own for that of a successor', async () => {
      const random = seededRandom('own writes');
      const below = (limit: number) => Math.floor(random() * limit);
      const raw = ({ id }: Wallet) =>
        `UPDATE wallet SET cents = cents + 3, status = 'RAW' WHERE id = '${id}'`;
      const own: Step[] = [
        ...Object.values(OVERWRITES),
        (row) => set(row, { cents: below(9), isBusy: below(2) === 0, status: `S${below(9)}` }),
        (row) =>
          set(row, {
            fee: [7, 1.005, '2.5', '3.10', '004', 0.25][below(6)]!,
            triedAt: new Date(below(9_999)),
          }),
        ({ id }) => wallets().increment({ id }, 'cents', 5),
        (row) => (row.triedAt?.setTime(below(999)), wallets().save(row)),
        ({ id }) =>
          dataSource
            .transaction(async (manager) => {
              await manager.update(Wallet, { id }, { status: 'UNDONE', cents: 77 });
              await manager.findOneBy(Wallet, { id });
              throw new Error('rolled back');
            })
            .catch((error: Error) => error.message === 'rolled back' || Promise.reject(error)),
        async (row) => Object.assign(row, await load(row.id)),
        (row) => dataSource.query(raw(row)),
        (row) => dataSource.transaction(({ queryRunner }) => queryRunner!.query(raw(row))),
        ({ id, iban }) =>
          wallets()
            .delete({ id })
            .then(() => wallets().insert({ id, iban, cents: 1 })),
      ];
      const program = (): Step => async (row) => {
        for (let steps = 1 + below(3); steps > 0; steps -= 1) await own[below(own.length)]!(row);
      };
      const outcomes = new Set<string>();
      for (let i = 0; i < 100; i += 1) outcomes.add((await play(program(), nothing, program())).outcome);
      expect([...outcomes]).toEqual(['written']);
    });

    it('sends the same statements under a held lock as without one', async () => {
      async function sentBy(run: (work: () => Promise<void>) => Promise<void>) {
        const id = await open();
        statements.length = 0;
        await run(async () => {
          for (const write of Object.values(OVERWRITES)) await write(await load(id));
        });
        return statements.filter((sql) => sql.includes('wallet')).length;
      }
      expect(await sentBy((work) => locks.withLock('report', work))).toBe(await sentBy((work) => work()));
    });
  });
