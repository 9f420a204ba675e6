// The guard's work grows at most as the rows do, and a bulk write with one stale row writes none.
import { Column, Entity, type EntityManager, PrimaryColumn } from 'typeorm';

import { FencedBy, LockTokenColumn } from 'nestjs-distributed-lock/typeorm';

import { describeOnEachDatabase } from '../../../support/databases.js';
import { elsewhere, type Owner, Owners } from '../../../support/owners.js';
import { SentStatements } from '../../../support/sent-statements.js';

@Entity()
@FencedBy('order:<orderId>')
class Line {
  @PrimaryColumn('int') id!: number;
  @Column('int') orderId!: number;
  @Column('int') amount!: number;
  @LockTokenColumn() lockToken!: number;
}

@Entity()
@FencedBy('ticket:<id>')
class Ticket {
  @PrimaryColumn('int') id!: number;
  @Column('int') amount!: number;
  @LockTokenColumn() lockToken!: number;
}

@Entity()
@FencedBy('seat:<hall>:<place>')
class Seat {
  @PrimaryColumn('int') hall!: number;
  @PrimaryColumn('int') place!: number;
  @Column('int') amount!: number;
  @LockTokenColumn() lockToken!: number;
}

type Row = Omit<Line, 'lockToken'>;
type Write = (manager: EntityManager, rows: Row[]) => Promise<unknown>;

const WRITES = Object.entries<Write>({
  'insert()': (manager, rows) => manager.insert(Line, rows),
  'upsert()': (manager, rows) => manager.upsert(Line, rows, ['id']),
  'orIgnore()': (manager, rows) =>
    manager.createQueryBuilder().insert().into(Line).values(rows).orIgnore().execute(),
  'save()': (manager, rows) => manager.save(Line, rows),
});
const LONG = { ttlMs: 120_000 };

describeOnEachDatabase('a bulk write', (start, dialect) => {
  const sent = new SentStatements();
  let owners: Owners;
  let owner: Owner;
  let successor: Owner;
  let manager: EntityManager;
  let lastId = 0;

  beforeAll(async () => {
    owners = await Owners.on(await start(), [Line, Ticket, Seat]);
    [owner, successor] = [await owners.add({}, { logger: sent }), await owners.add()];
    ({ manager } = owner.dataSource);
    await owner.locks.withLock('order:0', () => undefined);
  });
  afterAll(() => owners.stop());

  const ids = (count: number): number[] => Array.from({ length: count }, () => ++lastId);
  const linesOf = (orderId: number, count: number): Row[] =>
    ids(count).map((id) => ({ id, orderId, amount: 1 }));
  const tickets = (count: number) => ids(count).map((id) => ({ id, amount: 1 }));
  const keyOf = (orderId: number): string => `order:${orderId}`;

  /** How often `pattern` occurs in the INSERT statements of `work`. */
  async function countIn(pattern: RegExp, work: () => Promise<unknown>): Promise<number> {
    sent.take();
    await work();
    const inserts = sent.take().filter((sql) => /^INSERT.{1,20}(?:line|ticket|seat)/.test(sql));
    return inserts.join().match(pattern)?.length ?? 0;
  }
  const fenceReadsOf = (work: () => Promise<unknown>) => countIn(/lock_fence/g, work);

  it.each(WRITES)('reads each fence once in %s, and gives each row its own token', async (_, write) => {
    const orders = ids(3);
    const rows = orders.flatMap((orderId) => linesOf(orderId, 40)).sort((a, b) => (a.id % 7) - (b.id % 7));
    await owner.locks.withLock(orders.map(keyOf), LONG, async () => {
      expect(await fenceReadsOf(() => write(manager, rows))).toBe(3);
    });
    const fences: { key: unknown; token: unknown }[] = await manager.query('SELECT * FROM lock_fence');
    for (const orderId of orders) {
      const lockToken = Number(fences.find(({ key }) => String(key).endsWith(keyOf(orderId)))?.token);
      expect(await manager.countBy(Line, { orderId, lockToken })).toBe(40);
    }
  });

  describe.each([0, 1, 2])('whose stale row is at position %i of 3', (position) => {
    it.each(WRITES)('writes no row in %s', async (_, write) => {
      const [held, lost] = ids(2) as [number, number];
      const rows = linesOf(held, 2);
      rows.splice(position, 0, ...linesOf(lost, 1));
      const call = owner.locks.withLock(keyOf(held), LONG, () =>
        owner.locks.withLock(keyOf(lost), LONG, async (lease) => {
          await owners.takeOver(lease, successor);
          await write(manager, rows);
        }),
      );
      await expect(call).rejects.toMatchObject({ code: 'FENCED_OUT' });
      expect(await manager.countBy(Line, [{ orderId: held }, { orderId: lost }])).toBe(0);
    });
  });

  it.each(WRITES)('needs the other key of its lock in %s', async (_, write) => {
    const [held, lost] = ids(2) as [number, number];
    const call = owner.locks.withLock([keyOf(held), keyOf(lost)], LONG, async (lease) => {
      await owners.takeOver(
        lease.each.find(({ key }) => key === keyOf(lost))!,
        successor,
      );
      await write(manager, linesOf(held, 3));
    });
    await expect(call).rejects.toMatchObject({ code: 'FENCED_OUT' });
    expect(await manager.countBy(Line, { orderId: held })).toBe(0);
  });

  it('looks up the keys of new rows without a lock in a few lists', async () => {
    const rows = tickets(1_200);
    expect(await fenceReadsOf(() => manager.insert(Ticket, rows))).toBe(3);
    expect(await manager.countBy(Ticket, { amount: 1, lockToken: 0 })).toBe(1_200);
  });

  it.each([0, 499, 500, 599])('inserts no row if the key of row %i has been locked before', async (at) => {
    const rows = tickets(600).map((row) => ({ ...row, amount: 2 }));
    await successor.locks.withLock(`ticket:${rows[at]?.id}`, () => undefined);
    await expect(manager.insert(Ticket, rows)).rejects.toMatchObject({
      code: 'UNFENCED_WRITE',
      message: expect.stringContaining('has been locked before'),
    });
    expect(await manager.countBy(Ticket, { amount: 2 })).toBe(0);
  });

  it('checks both kinds of row if only some have a lock', async () => {
    const [held, free, used] = ids(3) as [number, number, number];
    await successor.locks.withLock(keyOf(used), () => undefined);
    const insert = (orders: number[]) =>
      manager.insert(
        Line,
        orders.flatMap((orderId) => linesOf(orderId, 2)),
      );
    const call = owner.locks.withLock(keyOf(held), LONG, async (lease) => {
      await insert([free, held]);
      await expect(insert([held, used])).rejects.toMatchObject({ code: 'FENCED_OUT' });
      await owners.takeOver(lease, successor);
      await insert([free, held]);
    });
    await expect(call).rejects.toMatchObject({ code: 'FENCED_OUT' });
    expect(await manager.countBy(Line, [{ orderId: held }, { orderId: free }, { orderId: used }])).toBe(4);
  });

  it('lists the rows that its transaction has inserted in one condition', async () => {
    const casesFor = (count: number) =>
      manager.transaction(async (inner) => {
        const rows = tickets(count);
        await inner.insert(Ticket, rows);
        const changed = rows.map((row) => ({ ...row, amount: 3 }));
        return countIn(/WHEN/g, () => inner.upsert(Ticket, changed, ['id']));
      });
    expect(await casesFor(50)).toBe(await casesFor(2));
    expect(await manager.countBy(Ticket, { amount: 3 })).toBe(52);
  });

  it('lists inserted rows with a composite key in one condition for each group', async () => {
    const casesFor = (count: number) =>
      manager.transaction(async (inner) => {
        const rows = ids(count).map((place, i) => ({ hall: i % 2, place, amount: 1 }));
        await inner.insert(Seat, rows);
        const changed = rows.map((row) => ({ ...row, amount: 3 }));
        return countIn(/WHEN/g, () => inner.upsert(Seat, changed, ['hall', 'place']));
      });
    expect(await casesFor(50)).toBe(await casesFor(4));
    expect(await manager.countBy(Seat, { amount: 3 })).toBe(54);
  });

  it('does not take a row for its own because each part of its key occurs in an inserted row', async () => {
    const [first, second] = ids(2) as [number, number];
    await manager.insert(Seat, { hall: 1, place: second, amount: 4 });
    const call = manager.transaction(async (inner) => {
      await inner.insert(Seat, [
        { hall: 1, place: first, amount: 4 },
        { hall: 2, place: first, amount: 4 },
        { hall: 2, place: second, amount: 4 },
      ]);
      await inner.update(Seat, { amount: 4, hall: 2 }, { amount: 5 });
      await inner.update(Seat, { amount: 4 }, { amount: 5 });
    });
    await expect(call).rejects.toMatchObject({ code: 'UNFENCED_WRITE' });
    expect(await manager.countBy(Seat, { hall: 1, place: second, amount: 4 })).toBe(1);
  });

  if (dialect !== 'sqlite')
    it('does not block the next owner of another key while its transaction is open', async () => {
      const other = `ticket:${++lastId}`;
      await successor.locks.withLock(other, () => undefined);
      await manager.transaction(async (inner) => {
        await inner.insert(Ticket, tickets(1_100));
        expect(await elsewhere(() => successor.locks.withLock(other, () => 'ran'))).toBe('ran');
      });
    });

  if (dialect !== 'mysql')
    it('is rejected although a trigger skips the row that has the check', async () => {
      const triggers = {
        postgres: `CREATE FUNCTION skip() RETURNS trigger AS 'BEGIN RETURN NULL; END' LANGUAGE plpgsql;
          CREATE TRIGGER skip BEFORE INSERT ON line FOR EACH ROW WHEN (NEW.amount = 0) EXECUTE FUNCTION skip()`,
        sqlite:
          'CREATE TRIGGER skip BEFORE INSERT ON line WHEN NEW.amount = 0 BEGIN SELECT RAISE(IGNORE); END',
      };
      await manager.query(triggers[dialect]);
      const orderId = ++lastId;
      const call = owner.locks.withLock(keyOf(orderId), LONG, async (lease) => {
        await owners.takeOver(lease, successor);
        await manager.insert(Line, [{ id: ++lastId, orderId, amount: 0 }, ...linesOf(orderId, 2)]);
      });
      await expect(call).rejects.toMatchObject({ code: 'FENCED_OUT' });
      expect(await manager.countBy(Line, { orderId })).toBe(0);
    });
});
