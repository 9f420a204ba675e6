import { Column, Entity, ManyToOne, PrimaryGeneratedColumn, type EntityManager } from 'typeorm';

import {
  createLockTables,
  FencedBy,
  fencedTransaction,
  guardDataSource,
  installWriteTrigger,
  LockTokenColumn,
  readAndFence,
  type FencedByOptions,
} from 'nestjs-distributed-lock/typeorm';

import { describeOnEachDatabase } from '../../../support/databases.js';
import { eventually } from '../../../support/eventually.js';
import { Invoice, InvoiceLine, Label } from '../../../support/invoices.js';
import { elsewhere, Owners, seed, type Owner } from '../../../support/owners.js';
import { warningsIn } from '../../../../libs/distributed-lock/test/spied-warnings.js';

function noteEntity(options: FencedByOptions) {
  @Entity('note')
  @FencedBy('note:<id>', options)
  class Note {
    @PrimaryGeneratedColumn() id!: number;
    @Column({ type: 'varchar', length: 60, unique: true }) slug!: string;
    @Column({ type: 'int', default: 0 }) views!: number;
    @ManyToOne(() => Label, { onDelete: 'SET NULL' }) label!: Label | null;
    @LockTokenColumn() lockToken!: number;
  }
  return Note;
}
const Note = noteEntity({ acceptCascades: 'a note without its label is valid' });
const entities = [Invoice, InvoiceLine, Label, Note];
const unfencedWrite = { code: 'UNFENCED_WRITE' };

describeOnEachDatabase('Ordinary code', (start, dialect) => {
  let owners: Owners;
  let refusing: Owner;
  let observer: Owner;
  let lenient: Owner;
  let warn: jest.SpyInstance;
  let id: string;
  let lastId = 0;

  beforeAll(async () => {
    owners = await Owners.on(await start(), entities);
    refusing = await owners.add({ readBeforeLock: 'refuse' }, { cache: true });
    observer = await owners.add({
      mode: 'observe',
      readBeforeLock: 'refuse',
      fenceOnAcquire: dialect === 'sqlite',
    });
    lenient = await owners.add({ unfencedWrites: 'warn' });
    await refusing.dataSource.queryResultCache?.synchronize();
    await refusing.repository(Label).insert({ name: 'a' });
    const runner = refusing.dataSource.createQueryRunner();
    for (const table of ['invoice', 'note']) await installWriteTrigger(runner, table);
    await runner.release();
  });
  beforeEach(async () => {
    warn = jest.spyOn(process, 'emitWarning').mockImplementation(() => undefined);
    id = `n${++lastId}`;
    await seed(refusing, id, `${id}-b`);
    for (const { events } of [refusing, observer, lenient]) events.length = 0;
  });
  afterEach(() => warn.mockRestore());
  afterAll(() => owners.stop());

  const rows = (owner = refusing) => owner.repository(Invoice);
  const load = (owner = refusing) => rows(owner).findOneByOrFail({ id });
  const locked = (work: () => Promise<unknown>, owner = refusing) =>
    owner.locks.withLock(`invoice:${id}`, work);
  const payElsewhere = () => elsewhere(() => locked(() => rows().increment({ id }, 'paid', 7)));
  const violations = ({ events }: Owner) => events.filter((event) => event.type === 'guard-violation');
  const labelsOf = (manager: EntityManager, invoice: string) =>
    manager.createQueryBuilder().relation(Invoice, 'labels').of(invoice);

  describe('that read a row before its lock', () => {
    const status = 'SENT';
    const loadEarly = () => rows().findOneByOrFail({ id });

    it.each<[string, (early: Invoice) => Promise<unknown>]>([
      ['a spread', (early) => rows().save({ ...(early as object), status })],
      ['create()', ({ paid }) => rows().save(rows().create({ id, paid, status }))],
      ['update(id)', ({ paid }) => rows().update(id, { paid: paid + 1 })],
      ['upsert()', ({ paid }) => rows().upsert({ id, paid }, ['id'])],
      [
        'a query builder',
        ({ paid }) => rows().createQueryBuilder().update().set({ paid }).where('id = :id', { id }).execute(),
      ],
      [
        'a merge into a fresh copy',
        async ({ paid }) => rows().save({ ...((await load()) as object), paid, status }),
      ],
    ])('is rejected for %s, with the place of the read', async (_name, write) => {
      const early = await loadEarly();
      await payElsewhere();
      await expect(locked(() => write(early))).rejects.toThrow(
        /read at loadEarly .*ordinary-code\.both\.spec\.ts/,
      );
      expect(await load()).toMatchObject({ paid: 7, status: 'READY' });
    });

    it.each<[string, () => Promise<unknown>, number]>([
      ['reads again', async () => rows().update(id, { paid: (await load()).paid + 1, status }), 8],
      ['returns to the early value', async () => rows().save({ id, paid: (await load()).paid - 7 }), 0],
      [
        'saves the fresh object',
        async () => rows().save(Object.assign(await load(), { paid: 0, status })),
        0,
      ],
      ['lets SQL compute', () => rows().increment({ id }, 'paid', 1), 8],
      ['compares and sets', () => rows().update({ id, paid: 0 }, { paid: 1 }), 7],
    ])('passes if it %s', async (_name, write, paid) => {
      await loadEarly();
      await payElsewhere();
      await locked(write);
      expect(await load()).toMatchObject({ paid });
    });

    it('passes consecutive locked steps, and the writes of other callers', async () => {
      await loadEarly();
      await elsewhere(() => locked(() => rows().update(id, { paid: 1 })));
      await locked(async () => rows().update(id, { paid: (await load()).paid + 1 }));
      await locked(() => rows().update(id, { status }));
      expect(await load()).toMatchObject({ paid: 2, status });
    });

    it('gets a warning by default', async () => {
      const { paid } = await load(lenient);
      await locked(() => rows(lenient).update(id, { paid: paid + 1 }), lenient);
      expect(violations(lenient)).toMatchObject([{ kind: 'stale-read', path: 'update()' }]);
      expect(warn).toHaveBeenCalledTimes(1);
    });

    it('bypasses the query cache under the lock, and only there', async () => {
      const cached = () => rows().findOneOrFail({ where: { id }, cache: 600_000 });
      await cached();
      for (let i = 0; i < 3; i += 1)
        await locked(async () => rows().update(id, { paid: (await cached()).paid + 1 }));
      expect([(await load()).paid, (await cached()).paid]).toEqual([3, 0]);
    });
  });

  describe('that inserts a row', () => {
    it('changes it without a lock until the transaction ends', async () => {
      const own = `${id}-new`;
      await refusing.dataSource.transaction(async (manager) => {
        const note = await manager.save(Note, { slug: id });
        await manager.save(Note, { id: note.id, views: 1 });
        await manager.increment(Note, { slug: id }, 'views', 1);
        await manager.remove(await manager.save(manager.create(Note, { slug: own })));
        await manager.insert(Invoice, { id: own });
        await manager.upsert(Invoice, { id: own, paid: 5 }, ['id']);
        await labelsOf(manager, own).add('a');
        await manager.softDelete(Invoice, own);
        await manager.restore(Invoice, own);
      });
      expect(await refusing.repository(Note).findBy([{ slug: id }, { slug: own }])).toMatchObject([
        { views: 2 },
      ]);
      expect(await rows().find({ where: { id: own }, relations: { labels: true } })).toMatchObject([
        { paid: 5, labels: [{ name: 'a' }] },
      ]);
      await expect(rows().update(own, { paid: 6 })).rejects.toMatchObject(unfencedWrite);
    });

    it.each<[string, (manager: EntityManager, own: string) => Promise<unknown>]>([
      ['a list of ids', (manager, own) => manager.update(Invoice, [own, id], { paid: 1 })],
      ['other criteria', (manager) => manager.update(Invoice, { status: 'READY' }, { paid: 1 })],
      [
        'orWhere()',
        (manager, own) =>
          manager
            .createQueryBuilder()
            .softDelete()
            .from(Invoice)
            .where({ id: own })
            .orWhere({ id })
            .execute(),
      ],
      ['a change of its key', (manager, own) => manager.update(Invoice, own, { id: `${id}-moved` })],
      [
        'a row whose savepoint was rolled back',
        async (manager) => {
          const undone = manager.transaction((inner) =>
            inner.insert(Invoice, { id: `${id}-c` }).then(() => Promise.reject(new Error('undo'))),
          );
          await expect(undone).rejects.toThrow('undo');
          await manager.update(Invoice, `${id}-c`, { paid: 1 });
        },
      ],
    ])('gains no access to other rows through %s', async (_name, write) => {
      const work = refusing.dataSource.transaction(async (manager) => {
        await manager.insert(Invoice, { id: `${id}-new` });
        await write(manager, `${id}-new`);
      });
      await expect(work).rejects.toMatchObject(unfencedWrite);
    });
  });

  it('skips existing rows with orIgnore(), but never its guard', async () => {
    const ids = [id, `${id}-new`];
    const insert = (owner = refusing, given = ids) =>
      rows(owner)
        .createQueryBuilder()
        .insert()
        .values(given.map((one) => ({ id: one, paid: 9 })))
        .orIgnore()
        .execute();
    const keys = ids.map((one) => `invoice:${one}`);
    const stale = await refusing.locks.acquire(keys, { ttlMs: 120_000 });
    await (await owners.takeOver(stale.each[1] ?? stale, lenient)).release();
    // Several rows share one check, and a single row has its own.
    for (const given of [ids.slice(1), ids])
      await expect(stale.run(() => insert(refusing, given))).rejects.toMatchObject({ code: 'FENCED_OUT' });
    await stale.release();
    await expect(insert()).rejects.toMatchObject(unfencedWrite);
    expect(await rows().countBy({ paid: 9 })).toBe(0);
    for (const owner of [refusing, observer]) await owner.locks.withLock(keys, () => insert(owner));
    expect([await rows().findBy({ paid: 9 }), violations(observer)]).toMatchObject([[{ id: ids[1] }], []]);
  });

  it('upserts by a unique column and sets a relation, under the lock of a generated id', async () => {
    const notes = refusing.repository(Note);
    const note = await notes.save({ slug: id });
    const writes: (() => Promise<unknown>)[] = [
      () => notes.upsert({ slug: id, views: 3 }, ['slug']),
      () => notes.createQueryBuilder().relation('label').of(note.id).set('a'),
    ];
    for (const write of writes) {
      await expect(write()).rejects.toMatchObject(unfencedWrite);
      const stale = await owners.hold(refusing, `note:${note.id}`);
      const current = await owners.takeOver(stale, lenient);
      await expect(stale.run(write)).rejects.toMatchObject({ code: 'FENCED_OUT' });
      for (const lease of [stale, current]) await lease.release();
      await refusing.locks.withLock(`note:${note.id}`, write);
    }
    expect(await notes.countBy({ slug: id, views: 3, label: { name: 'a' } })).toBe(1);
  });

  if (dialect === 'postgres')
    it('leaves no further raise waiting behind a lock on the fence table', async () => {
      const { dataSource } = await owners.add({ plain: true });
      const waiting = () =>
        dataSource.query<unknown[]>(
          "SELECT query FROM pg_locks JOIN pg_stat_activity USING (pid) WHERE NOT granted AND relation = 'lock_fence'::regclass AND query ~ 'INSERT|^SET'",
        );
      await payElsewhere();
      await dataSource.transaction(async (manager) => {
        await manager.query('LOCK TABLE lock_fence');
        for (const attempt of [1, 2, 3])
          await expect(
            refusing.locks.withLock(`invoice:${id}-${attempt}`, { ttlMs: 3_000 }, () => 0),
          ).rejects.toMatchObject({ code: 'STORE_UNAVAILABLE' });
        // Only the first raise on a new connection can wait without a limit.
        await eventually(async () => expect((await waiting()).length).toBeLessThan(2));
      });
      await payElsewhere();
    });

  it('lets an accepted cascade pass the write trigger', async () => {
    const label = await refusing.repository(Label).save({ name: id });
    await refusing.repository(Note).save({ slug: id, label });
    await refusing.repository(Label).delete(id);
    expect(
      await refusing.repository(Note).find({ where: { slug: id }, relations: { label: true } }),
    ).toMatchObject([{ label: null }]);
  });

  it('needs a reason for a cascade, unless it only observes', async () => {
    const model = (options: FencedByOptions) => ({ entities: [Label, noteEntity(options)] });
    const { dataSource, locks } = await owners.add({ plain: true }, model({ acceptCascades: ' ' }));
    expect(() => guardDataSource(dataSource, locks)).toThrow('needs a reason');
    expect(violations(await owners.add({ mode: 'observe' }, model({})))).toMatchObject([
      { kind: 'cascade', entity: 'Note', fix: expect.stringContaining('acceptCascades') },
    ]);
    expect(warningsIn(warn, 'CASCADE_UNGUARDED')).toHaveLength(1);
  });

  it('sends keys as parameters, in any schema', async () => {
    const schema = dialect === 'postgres' ? { schema: 'billing-eu' } : undefined;
    if (schema) {
      await refusing.dataSource.query('CREATE SCHEMA "billing-eu"');
      await createLockTables(
        (await owners.add({ plain: true }, { ...schema, synchronize: true })).dataSource,
      );
    }
    const owner = await owners.add({}, schema);
    const { manager } = owner.dataSource;
    await manager.save(Label, { name: 'a' });
    const runner = owner.dataSource.createQueryRunner();
    const query = jest.spyOn(Object.getPrototypeOf(runner) as typeof runner, 'query');
    const sent: string[] = [];
    owner.dataSource.subscribers.push({ beforeQuery: (event) => void sent.push(event.query) });
    id = 'secret';
    await locked(async () => {
      for (const paid of [1, 2]) await manager.upsert(Invoice, { id, paid }, ['id']);
      await labelsOf(manager, id).addAndRemove('a', 'a');
      await manager.softDelete(Invoice, id);
      await manager.restore(Invoice, id);
      expect(await readAndFence(Invoice, id)).toMatchObject({ paid: 2 });
      expect(await fencedTransaction((inner) => inner.delete(Invoice, id))).toMatchObject({ affected: 1 });
    }, owner);
    sent.push(...query.mock.calls.map(([sql]) => sql));
    query.mockRestore();
    await runner.release();
    expect(sent.join('\n')).toMatch(/INSERT INTO \S*lock_fence/);
    expect(sent.filter((sql) => sql.includes(id) || sql.includes(Buffer.from(id).toString('hex')))).toEqual(
      [],
    );
  });

  describe.each(['observe', 'warn'])('under %s, with the trigger installed', (mode) => {
    const owner = () => (mode === 'observe' ? observer : lenient);
    const lines = () => owner().repository(InvoiceLine);

    it.each<[string, (row: string) => Promise<unknown>]>([
      ['save()', (row) => rows(owner()).save({ id: row, paid: violations(owner()).length + 1 })],
      ['update()', (row) => rows(owner()).update(row, { paid: 1 })],
      ['update()', (row) => lines().update({ invoice: { id: row } }, { text: 'new' })],
      ['upsert()', (row) => rows(owner()).upsert({ id: row, paid: 1 }, ['id'])],
      ['softDelete()', (row) => rows(owner()).softDelete(row)],
      ['delete()', (row) => lines().delete({ invoice: { id: row } })],
      ['relation().remove()', (row) => labelsOf(owner().dataSource.manager, row).remove('a')],
    ])('names a tail call of %s unless it holds the right lock', async (path, write) => {
      await locked(() => write(id), owner());
      expect(violations(owner())).toEqual([]);
      await locked(() => write(`${id}-b`), owner());
      await write(`${id}-b`);
      const report = {
        kind: 'no-lock',
        path: expect.stringContaining(path),
        site: expect.stringMatching(/^[^<]*ordinary-code/),
      };
      expect(violations(owner())).toMatchObject([report, report]);
    });

    it('counts raw SQL, and reports an insert only if its key was locked before', async () => {
      expect(await load()).toMatchObject({ paid: 0 });
      for (let i = 0; i < 10; i += 1)
        await owner().dataSource.query(`UPDATE invoice SET paid = paid + 1 WHERE id = '${id}'`);
      expect(await load()).toMatchObject({ paid: 10 });
      expect(violations(owner()).at(-1)).toMatchObject({
        kind: 'unguardable',
        count: 10,
        fix: expect.stringContaining('unfenced('),
      });
      expect(warningsIn(warn, 'WRITE_UNGUARDABLE')).toHaveLength(mode === 'observe' ? 2 : 1);
      await lines().insert({ invoice: { id }, text: 'free' });
      await payElsewhere();
      await lines().insert({ invoice: { id }, text: 'locked before' });
      expect(violations(owner()).slice(10)).toMatchObject([{ kind: 'no-lock', path: 'insert()' }]);
      expect(warningsIn(warn, 'WRITE_WITHOUT_LOCK')).toEqual([expect.stringContaining('insert()')]);
    });

    if (dialect !== 'sqlite')
      it('reports a repository beside a transaction', async () => {
        await locked(
          () => owner().dataSource.transaction(() => rows(owner()).update(id, { paid: 1 })),
          owner(),
        );
        expect(violations(owner())).toMatchObject([{ kind: 'transaction' }]);
      });
  });

  it('counts a stale write under one of two keys while observing, and keeps the explicit checks', async () => {
    const lease = await observer.locks.acquire([`invoice:${id}`, `invoice:${id}-b`], { ttlMs: 120_000 });
    const invoice = await lease.run(() => load(observer));
    const [lost = lease] = lease.each;
    await (await owners.takeOver(lost, refusing)).release();
    await lease.run(() => rows(observer).save(Object.assign(invoice, { paid: 1 })));
    expect(observer.events.filter(({ type }) => type === 'stale-write-passed')).toHaveLength(1);
    expect(violations(observer)).toMatchObject([{ kind: 'stale-write', key: lost.key }]);
    expect(warningsIn(warn, 'STALE_WRITE_PASSED')).toHaveLength(1);
    await expect(observer.locks.acceptToken({ key: lost.key, token: lost.token })).rejects.toThrow(
      /Token \d+/,
    );
    await expect(lease.run(() => fencedTransaction(() => load(observer)))).rejects.toMatchObject({
      code: 'FENCED_OUT',
    });
    await lease.release();
  });
});
