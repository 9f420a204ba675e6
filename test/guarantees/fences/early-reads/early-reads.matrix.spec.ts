// Individual cases of writes that follow a read before the lock. differential/early-reads.both.spec.ts generates the
// common cases.
import { LockService } from 'nestjs-distributed-lock';
import {
  FencedBy,
  guardDataSource,
  type GuardOptions,
  LockTokenColumn,
  unfenced,
} from 'nestjs-distributed-lock/typeorm';
import {
  AfterLoad,
  Column,
  CreateDateColumn,
  type DataSource,
  Entity,
  In,
  JoinTable,
  ManyToMany,
  Not,
  PrimaryColumn,
  PrimaryGeneratedColumn,
  UpdateDateColumn,
  VersionColumn,
} from 'typeorm';

import { describeOnDatabases } from '../../../support/databases.js';
import { elsewhere, Owners } from '../../../support/owners.js';
import { SentStatements } from '../../../support/sent-statements.js';
import { inRequest, outcomeOf } from './contention.js';

class Money {
  readonly #cents: number;
  constructor(cents: number) {
    this.#cents = cents;
  }
  get cents() {
    return this.#cents;
  }
}
const transformer = { from: (cents: number) => new Money(cents), to: (money?: Money) => money?.cents };

/** Like a date of Luxon, it caches what it has formatted. Its JSON omits the cache, and here also the hour. */
class Deadline {
  readonly formats: string[] = [];
  constructor(readonly hours: number) {}
  format() {
    return (this.formats[0] ??= `day ${this.toJSON()}`);
  }
  toJSON() {
    return Math.floor(this.hours / 24);
  }
}
const asDeadline = { from: (hours: number) => new Deadline(hours), to: (due?: Deadline) => due?.hours };
let loads = 0;

@Entity()
class Tag {
  @PrimaryColumn('varchar') name!: string;
}

@Entity()
@FencedBy('purchase:<id>')
class Purchase {
  @PrimaryGeneratedColumn() id!: number;
  @Column('varchar', { default: 'OPEN' }) status!: string;
  @Column('varchar', { default: '' }) note!: string;
  @Column('int', { default: 100, transformer }) total!: Money;
  @Column('int', { default: 24, transformer: asDeadline }) due!: Deadline;
  @CreateDateColumn() createdAt!: Date;
  @ManyToMany(() => Tag) @JoinTable() tags!: Tag[];
  @LockTokenColumn() lockToken!: number;

  @AfterLoad()
  count() {
    loads += 1;
  }
}

@Entity()
@FencedBy('purchase:<id>')
class Draft {
  @PrimaryColumn('int') id!: number;
  @Column('varchar', { default: '' }) note!: string;
  @VersionColumn() version!: number;
  @LockTokenColumn() lockToken!: number;
}

@Entity()
@FencedBy('purchase:<id>')
class Letter {
  @PrimaryColumn('int') id!: number;
  @Column('varchar', { default: 'dear' }) salutation!: string;
  @Column('varchar', { default: '' }) note!: string;
  @UpdateDateColumn() updatedAt!: Date;
  @LockTokenColumn() lockToken!: number;

  @AfterLoad()
  capitalize() {
    this.salutation = this.salutation.toUpperCase();
  }
}

describeOnDatabases(['postgres', 'mariadb', 'sqlite'], 'a write after an early read', (start) => {
  let owners: Owners;
  let plain: DataSource;

  beforeAll(async () => {
    jest.spyOn(process, 'emitWarning').mockImplementation();
    owners = await Owners.on(await start(), [Purchase, Draft, Letter, Tag]);
    plain = (await owners.add({ plain: true })).dataSource;
    await plain.manager.insert(Tag, { name: 'gift' });
  });
  afterAll(() => owners.stop());

  async function shop(guard: GuardOptions = {}) {
    const { dataSource } = await owners.add({ plain: true }, { poolSize: 2 });
    const locks = new LockService({ stores: { default: owners.store } });
    guardDataSource(dataSource, locks, guard);
    const reports: string[] = [];
    locks.events.subscribe((event) => void (event.type === 'guard-violation' && reports.push(event.kind)));
    const { id } = await plain.manager.save(Purchase, {});
    const purchases = dataSource.getRepository(Purchase);
    const locked = <T>(work: () => Promise<T>, key = id) => locks.withLock(`purchase:${key}`, work);
    return {
      id,
      dataSource,
      purchases,
      reports,
      locked,
      load: () => purchases.findOneByOrFail({ id }),
      stored: () => plain.manager.findOneBy(Purchase, { id }),
      other: (work: () => Promise<unknown>) => elsewhere(() => locked(work)),
    };
  }
  const changed = (column: string) => ({
    code: 'UNFENCED_WRITE',
    message: expect.stringContaining(`changed since (${column}`),
  });

  it('only warns if the row is unchanged, with one SELECT for the lock and without listeners', async () => {
    const { id, dataSource, purchases, reports, locked, load } = await shop();
    await load();
    const logged = jest.spyOn(dataSource.logger, 'logQuery');
    loads = 0;
    await locked(async () => {
      for (const status of ['PAYING', 'PAID']) await purchases.update(id, { status });
    });

    expect(reports).toEqual(['stale-read', 'stale-read']);
    expect(logged.mock.calls.filter(([sql]) => /^SELECT .* FROM .purchase. /.test(sql))).toHaveLength(1);
    expect(loads).toBe(0);
  });

  it('sends no SELECT if the method has read the row again', async () => {
    const { id, dataSource, purchases, locked, load } = await shop();
    await load();
    const logged = jest.spyOn(dataSource.logger, 'logQuery');
    await locked(async () => {
      await load();
      logged.mockClear();
      await purchases.update(id, { status: 'PAID' });
    });

    expect(logged.mock.calls.filter(([sql]) => sql.startsWith('SELECT'))).toEqual([]);
  });

  it("does not count TypeORM's reload after insert() as a read", async () => {
    const { purchases, reports, locked } = await shop({ readBeforeLock: 'refuse' });
    const { id } = (await purchases.insert({})).identifiers[0] as Purchase;
    await locked(() => purchases.update(id, { status: 'PAID' }), id);

    expect(reports).toEqual([]);
  });

  it('passes in a later lock if the same request has only changed other columns', async () => {
    const { id, purchases, locked, load, stored } = await shop();
    await load();
    await locked(() => purchases.update(id, { status: 'PAID' }));
    await locked(() => purchases.update(id, { note: 'mailed' }));

    expect(await stored()).toMatchObject({ status: 'PAID', note: 'mailed' });
  });

  it('passes in a later lock if the same request has loaded its own change', async () => {
    const { id, purchases, locked, load, stored } = await shop();
    for (const status of ['HELD', 'OPEN', 'PAID']) {
      await load();
      await locked(() => purchases.update(id, { status }));
    }

    expect(await stored()).toMatchObject({ status: 'PAID' });
  });

  it('is judged by the latest read before the lock', async () => {
    const { id, purchases, locked, load, other, stored } = await shop();
    await load();
    await other(() => purchases.update(id, { note: 'a' }));
    const { note } = await load();
    await locked(() => purchases.update(id, { note: `${note}b` }));

    expect(await stored()).toMatchObject({ note: 'ab' });
  });

  describe('beside the change of another owner', () => {
    it('passes if that was to another column', async () => {
      const { id, purchases, locked, load, other } = await shop();
      await load();
      await other(() => purchases.update(id, { status: 'PAID' }));

      expect(await outcomeOf(locked(() => purchases.update(id, { note: 'new' })))).toBe('written');
    });

    it('passes if a query builder with two conditions makes that write', async () => {
      const { id, purchases, locked, load, other } = await shop();
      await load();
      await other(() => purchases.update(id, { status: 'PAID' }));
      const update = purchases.createQueryBuilder().update().set({ note: 'new' });
      update.where('id = :id', { id }).andWhere('total = 100');

      expect(await outcomeOf(locked(() => update.execute()))).toBe('written');
    });

    it('is rejected if another owner has changed the column between two locked steps', async () => {
      const { id, purchases, locked, load, other } = await shop();
      const twoSteps = inRequest(async () => {
        const { note } = await locked(async () => purchases.save({ ...(await load()), note: 'first' }));
        await other(() => purchases.update(id, { note: 'other' }));
        await locked(() => purchases.update(id, { note: `${note} second` }));
      });

      expect(await outcomeOf(twoSteps)).toBe('UNFENCED_WRITE');
    });

    it('passes in a second locked step that overwrites only what the first has written', async () => {
      const { id, purchases, locked, load, other, stored } = await shop();
      await inRequest(async () => {
        await locked(async () => purchases.save(Object.assign(await load(), { total: new Money(90) })));
        await other(() => purchases.update(id, { note: 'other' }));
        await locked(() => purchases.update(id, { total: new Money(0) }));
      });

      expect((await stored())?.total.cents).toBe(0);
    });

    it('passes in a later lock that sets another column than the first', async () => {
      const { id, purchases, locked, load, stored } = await shop();
      await load();
      await locked(() => purchases.update(id, { status: 'PAID' }));
      await locked(() => purchases.update(id, { note: 'mailed' }));

      expect(await stored()).toMatchObject({ status: 'PAID', note: 'mailed' });
    });

    it('is rejected in a later lock, although a first one has incremented another column', async () => {
      const { id, purchases, locked, load, other } = await shop();
      const { note } = await load();
      await locked(() => purchases.increment({ id }, 'total', 1));
      await other(() => purchases.update(id, { note: 'theirs' }));

      await expect(locked(() => purchases.update(id, { note: `${note}+` }))).rejects.toMatchObject(
        changed('note'),
      );
    });

    it('passes if SQL computes the changed column', async () => {
      const { id, purchases, locked, load, other, stored } = await shop();
      await load();
      await other(() => purchases.update(id, { total: new Money(70) }));
      await locked(() => purchases.update(id, { total: () => 'total - 10', note: 'paid' }));

      expect((await stored())?.total.cents).toBe(60);
    });

    it('passes if it is computed from a new read, and happens to restore the old value', async () => {
      const { id, purchases, locked, load, other, stored } = await shop();
      await load();
      await other(() => purchases.update(id, { status: 'HELD' }));
      await locked(async () => purchases.save({ ...(await load()), status: 'OPEN', note: 'released' }));

      expect(await stored()).toMatchObject({ status: 'OPEN', note: 'released' });
    });

    it('is rejected after a new read if it shares a date with the early object', async () => {
      const { id, purchases, locked, load, other } = await shop();
      const old = await load();
      await other(() => purchases.update(id, { status: 'HELD' }));
      const save = locked(() => load().then(() => purchases.save({ ...old, note: 'new' })));

      await expect(save).rejects.toMatchObject(changed('status'));
    });
  });

  describe('if it is protected in part', () => {
    type Shop = Awaited<ReturnType<typeof shop>>;
    const values = { status: 'PAID', note: 'mine' };
    const reloadStatus = ({ id, purchases }: Shop) =>
      purchases.findOneOrFail({ where: { id }, select: { id: true, status: true } });

    it.each<[string, (shop: Shop) => Promise<unknown>]>([
      ['a compare-and-set', ({ id, purchases }) => purchases.update({ id, status: 'OPEN' }, values)],
      [
        'a compare-and-set in SQL text',
        ({ id, purchases }) => {
          const update = purchases.createQueryBuilder().update().set(values).where('id = :id', { id });
          return update.andWhere('status = :open', { open: 'OPEN' }).execute();
        },
      ],
      [
        'a new read of one column',
        (one) => reloadStatus(one).then(() => one.purchases.update(one.id, values)),
      ],
    ])('is rejected after %s, if it sets another column that has changed', async (_, write) => {
      const one = await shop();
      await one.load();
      await one.other(() => one.purchases.update(one.id, { note: 'theirs' }));

      expect(await outcomeOf(one.locked(() => write(one)))).toBe('UNFENCED_WRITE');
      expect(await one.stored()).toMatchObject({ note: 'theirs' });
      expect(one.reports).toEqual([]);
    });

    it('is rejected in a second locked step, after a first that has read one column again', async () => {
      const one = await shop();
      const { id, purchases, locked } = one;
      const twoSteps = inRequest(async () => {
        await one.load();
        await locked(() =>
          reloadStatus(one).then(() => purchases.update(id, { status: 'PAID', total: new Money(0) })),
        );
        await one.other(() => purchases.update(id, { note: 'theirs' }));
        await locked(() => purchases.update(id, { note: 'mine' }));
      });

      expect(await outcomeOf(twoSteps)).toBe('UNFENCED_WRITE');
      expect(await one.stored()).toMatchObject({ note: 'theirs' });
    });

    it('is rejected if it shares a date with the early object', async () => {
      const { id, purchases, locked, load, other } = await shop();
      const old = await load();
      await other(() => purchases.update(id, { note: 'theirs' }));
      const copy = locked(() => purchases.update({ id, status: 'OPEN' }, { ...old, status: 'PAID' }));

      await expect(copy).rejects.toMatchObject(changed('note'));
    });
  });

  it('passes if a DTO changes only related rows', async () => {
    const { id, purchases, locked, load } = await shop();
    await load();
    await locked(() => purchases.save({ id, status: 'OPEN', tags: [{ name: 'gift' }] }));

    expect(await purchases.countBy({ id, tags: { name: 'gift' } })).toBe(1);
  });

  it('is rejected if a copy with a date changes only related rows', async () => {
    const { id, dataSource, purchases, locked, other } = await shop();
    const old = await purchases.findOneOrFail({ where: { id }, relations: { tags: true } });
    await other(() => dataSource.createQueryBuilder().relation(Purchase, 'tags').of(id).add('gift'));

    expect(await outcomeOf(locked(() => purchases.save({ ...old })))).toBe('UNFENCED_WRITE');
    expect(await purchases.countBy({ id, tags: { name: 'gift' } })).toBe(1);
  });

  it.each([
    ['In()', In(['OPEN', 'OVERDUE'])],
    ['Not()', Not('PAID')],
  ])('passes a transition with %s on a status that has changed, and skips a paid row', async (_, status) => {
    const outcomes = [];
    for (const changed of ['OVERDUE', 'PAID']) {
      const { id, purchases, locked, load, other, stored } = await shop();
      await load();
      await other(() => purchases.update(id, { status: changed }));
      await locked(() => purchases.update({ id, status }, { status: 'VOID' }));
      outcomes.push((await stored())?.status);
    }
    expect(outcomes).toEqual(['VOID', 'PAID']);
  });

  it('passes with related rows that the early read has not loaded', async () => {
    const { id, purchases, locked, load } = await shop();
    await load();
    await locked(() => purchases.save({ id, note: 'new', tags: [{ name: 'gift' }] }));

    expect(await purchases.countBy({ id, tags: { name: 'gift' } })).toBe(1);
  });

  it('finishes what its compare-and-set has begun, and overwrites no other change', async () => {
    const { id, purchases, locked, load, other, stored } = await shop();
    const { note } = await load();
    await other(() => purchases.update(id, { note: 'call first' }));
    const payment = locked(async () => {
      await purchases.update({ id, status: 'OPEN' }, { status: 'PAYING' });
      await purchases.update(id, { status: 'PAID' });
      await purchases.update(id, { note: `${note} paid` });
    });

    await expect(payment).rejects.toMatchObject(changed('note'));
    expect(await stored()).toMatchObject({ status: 'PAID', note: 'call first' });
  });

  it('sees the change of a value that is kept in a private field', async () => {
    const { id, purchases, locked, load, other } = await shop();
    const { total } = await load();
    await other(() => purchases.update(id, { total: new Money(70) }));

    await expect(
      locked(() => purchases.update(id, { total: new Money(total.cents - 10) })),
    ).rejects.toMatchObject(changed('total'));
  });

  it('takes a filled cache of a value object for no change', async () => {
    const { purchases, locked, load, stored } = await shop();
    const old = await load();
    await locked(() => purchases.save(Object.assign(old, { note: old.due.format() })));

    expect(await stored()).toMatchObject({ note: 'day 1' });
  });

  it('sees a change that the JSON of a value object omits', async () => {
    const { id, purchases, locked, load, other } = await shop();
    const old = await load();
    await other(() => purchases.update(id, { due: new Deadline(25) }));

    await expect(
      locked(() => purchases.save(Object.assign(old, { note: old.due.format() }))),
    ).rejects.toMatchObject(changed('due'));
  });

  it('removes the old object only if its row is unchanged', async () => {
    const { id, purchases, locked, load, other, stored } = await shop();
    const old = await load();
    await other(() => purchases.update(id, { status: 'PAID' }));
    await expect(locked(() => purchases.remove(old))).rejects.toMatchObject(changed('status'));

    const current = await load();
    await locked(() => purchases.remove(current));
    expect(await stored()).toBeNull();
  });

  it('does not bring back a deleted row', async () => {
    const { id, purchases, locked, load, other, stored } = await shop();
    const { note } = await load();
    await other(() => purchases.delete(id));

    await expect(locked(() => purchases.upsert({ id, note }, ['id']))).rejects.toMatchObject(changed('note'));
    expect(await locked(() => purchases.update(id, { note }))).toMatchObject({ affected: 0 });
    expect(await stored()).toBeNull();
  });

  it.each([
    ['object', (old: Purchase) => Object.assign(old, { note: 'new' })],
    ['copy', ({ id, tags }: Purchase) => ({ id, tags, note: 'new' })],
  ])('rejects an old %s with related rows, whose changes its columns do not show', async (_, change) => {
    const { id, dataSource, purchases, locked, other } = await shop();
    const withTags = () => purchases.findOneOrFail({ where: { id }, relations: { tags: true } });
    const old = await withTags();
    await other(() => dataSource.createQueryBuilder().relation(Purchase, 'tags').of(id).add('gift'));

    await expect(locked(() => purchases.save(change(old)))).rejects.toMatchObject({
      code: 'UNFENCED_WRITE',
    });
    expect((await withTags()).tags).toHaveLength(1);
  });

  describe.each<[string, GuardOptions]>([
    ['by default', {}],
    ["with readBeforeLock: 'refuse'", { readBeforeLock: 'refuse' }],
  ])('a compare-and-set, %s,', (_, guard) => {
    async function payAfter(change: Partial<Purchase>) {
      const { id, purchases, reports, locked, load, other } = await shop(guard);
      await load();
      await other(() => purchases.update(id, change));
      const { affected } = await locked(() =>
        purchases.update({ id, status: 'OPEN' }, { status: 'PAID', note: 'card' }),
      );
      return { affected, reports };
    }

    it('passes in silence if another column has changed', async () => {
      expect(await payAfter({ total: new Money(5) })).toEqual({ affected: 1, reports: [] });
    });

    it('writes nothing if its comparison fails', async () => {
      expect(await payAfter({ status: 'PAID', note: 'cash' })).toEqual({ affected: 0, reports: [] });
    });

    it('is rejected if it would overwrite a change of a column that it does not compare', async () => {
      await expect(payAfter({ note: 'call first' })).rejects.toMatchObject(changed('note'));
    });

    it('may write any column if it compares the version', async () => {
      const { id, dataSource, reports, locked } = await shop(guard);
      const drafts = dataSource.getRepository(Draft);
      await unfenced('the row is there already', () => drafts.insert({ id }));
      const old = await drafts.findOneByOrFail({ id });
      const write = () => locked(() => drafts.update({ id, version: old.version }, { note: `${old.note}+` }));

      expect([await write(), await write()]).toMatchObject([{ affected: 1 }, { affected: 0 }]);
      expect(reports).toEqual([]);
    });
  });

  it('does not insert a loaded row again that another owner has deleted', async () => {
    const { id, purchases, locked, load, other, stored } = await shop();
    const old = await load();
    await other(() => purchases.delete(id));

    await expect(locked(() => purchases.save(old))).rejects.toMatchObject(changed('id'));
    expect(await stored()).toBeNull();
  });

  it('lets the method delete the row, and save new values under its id', async () => {
    const { id, dataSource, locked } = await shop();
    const drafts = dataSource.getRepository(Draft);
    await plain.manager.insert(Draft, { id });
    await drafts.findOneByOrFail({ id });
    await locked(() => drafts.delete(id).then(() => drafts.save({ id, note: 'new' })));

    expect(await drafts.findOneBy({ id })).toMatchObject({ note: 'new' });
  });

  it('passes in silence if save() finds nothing to change, and the row is unchanged', async () => {
    const { purchases, locked, load, reports } = await shop();
    const old = await load();
    await locked(() => purchases.save(old));

    expect(reports).toEqual([]);
  });

  it('writes no row of a save() in which another owner has made the same change to one', async () => {
    const { id, dataSource, purchases, locked, load, other } = await shop();
    const drafts = dataSource.getRepository(Draft);
    await plain.manager.insert(Draft, { id });
    const old = Object.assign(await load(), { note: 'second' });
    await other(() => purchases.update(id, { note: 'second' }));
    const save = async () =>
      dataSource.manager.save([Object.assign(await drafts.findOneByOrFail({ id }), { note: 'x' }), old]);

    await expect(locked(save)).rejects.toMatchObject(changed('note'));
    expect(await drafts.findOneBy({ id })).toMatchObject({ note: '' });
  });

  describe('to a row with a listener and an update date', () => {
    async function letter() {
      const { id, dataSource, ...rest } = await shop();
      await plain.manager.insert(Letter, { id, updatedAt: new Date('2020-01-01T00:00:00Z') });
      const letters = dataSource.getRepository(Letter);
      return { ...rest, id, letters };
    }

    it('passes if only the listener has changed a column', async () => {
      const { id, letters, locked } = await letter();
      await letters.findOneByOrFail({ id });

      expect(await locked(() => letters.update(id, { note: 'sent' }))).toMatchObject({ affected: 1 });
    });

    it('is rejected if it compares an update date that a change has left as it was', async () => {
      const { id, letters, locked, other, reports } = await letter();
      const { note, updatedAt } = await letters.findOneByOrFail({ id });
      const write = () => locked(() => letters.update({ id, updatedAt }, { note: `${note}+`, updatedAt }));
      await other(() => letters.update(id, { note: 'same second', updatedAt }));

      expect(reports).toEqual([]);
      await expect(write()).rejects.toMatchObject(changed('note'));
    });
  });

  it("passes with readBeforeLock: 'refuse' once a locked step has loaded and written the row", async () => {
    const { id, purchases, reports, locked, load, stored } = await shop({ readBeforeLock: 'refuse' });
    await inRequest(async () => {
      await load();
      await locked(() => load().then(() => purchases.update(id, { status: 'PAYING' })));
      await locked(() => purchases.update(id, { status: 'PAID' }));
    });

    expect(await stored()).toMatchObject({ status: 'PAID' });
    expect(reports).toEqual([]);
  });

  it("sends no SELECT with readBeforeLock: 'warn'", async () => {
    const sent = new SentStatements();
    const { locks, repository } = await owners.add({ readBeforeLock: 'warn' }, { logger: sent });
    const purchases = repository(Purchase);
    const { id } = await plain.manager.save(Purchase, {});
    await purchases.findOneByOrFail({ id });
    sent.take();
    await locks.withLock(`purchase:${id}`, () =>
      purchases.update({ id, status: 'OPEN' }, { status: 'PAID', note: 'card' }),
    );

    expect(sent.take().flatMap((sql) => /^(\w+) (?:.* FROM )?.purchase. /.exec(sql)?.[1] ?? [])).toEqual([
      'UPDATE',
    ]);
  });

  it("is reported with readBeforeLock: 'warn' if a compare-and-set writes a copy", async () => {
    const { id, purchases, reports, locked, load } = await shop({ readBeforeLock: 'warn' });
    const { note } = await load();
    await locked(() => purchases.update({ id, status: 'OPEN' }, { status: 'PAID', note }));

    expect(reports).toEqual(['stale-read']);
  });
});
