// Which rows a save() or a removal checks, if it is given several rows, related rows or a row that it does not change.
import { Column, DeleteDateColumn, Entity, ManyToOne, PrimaryColumn } from 'typeorm';

import { FencedBy, LockTokenColumn } from 'nestjs-distributed-lock/typeorm';

import { describeOnDatabases } from '../../../support/databases.js';
import { Opened } from '../../../support/opened.js';
import { elsewhere, type Owner, Owners } from '../../../support/owners.js';
import { SentStatements } from '../../../support/sent-statements.js';

@Entity()
@FencedBy('room:<id>')
class Room {
  @PrimaryColumn('int') id!: number;
  @Column('int', { default: 0 }) price!: number;
  @DeleteDateColumn() deletedAt!: Date | null;
  @LockTokenColumn() lockToken!: number;
}

@Entity()
class Visit {
  @PrimaryColumn('int') id!: number;
  @ManyToOne(() => Room) room!: Room;
}

@Entity()
class Booking {
  @PrimaryColumn('int') id!: number;
  @ManyToOne(() => Room, { cascade: true }) room!: Room;
}

@Entity()
class Review {
  @PrimaryColumn('int') id!: number;
  @ManyToOne(() => Booking) booking!: Booking;
}

describeOnDatabases(['sqlite', 'postgres'], 'Under the lock of a room', (start) => {
  const sent = new SentStatements();
  const opened = new Opened();
  let owners: Owners, owner: Owner, plain: Owner;
  let id = 0;

  beforeAll(async () => {
    owners = await Owners.on(await start(), [Room, Visit, Booking, Review]);
    [owner, plain] = [await owners.add({}, { logger: sent }), await owners.add({ plain: true })];
  });
  beforeEach(async () => {
    id += 2;
    await plain.repository(Room).insert([{ id }, { id: id + 1 }]);
  });
  afterAll(() => owners.stop());

  const load = (by = owner, row = id) => by.repository(Room).findOneByOrFail({ id: row });
  const locked = <T>(work: () => Promise<T>, by = owner) => by.locks.withLock(`room:${id}`, work);
  const raisePrice = () => elsewhere(() => plain.repository(Room).update(id, { price: 9 }));

  it('save() may link to a room that has changed since its read, if the relation has no cascade', async () => {
    const room = await load();
    await raisePrice();
    await locked(() => owner.repository(Visit).save({ id, room }));
    expect(await plain.repository(Visit).countBy({ room: { id, price: 9 } })).toBe(1);
  });

  it('a stale owner may link to a booking without a cascade, although the booking cascades to the room', async () => {
    await plain.repository(Booking).insert({ id, room: { id } });
    const lease = await owners.hold(owner, `room:${id}`);
    const room = await lease.run(() => load());
    await (await owners.takeOver(lease, await owners.add())).release();
    await lease.run(() => owner.repository(Review).save({ id, booking: { id, room } }));
    expect(await plain.repository(Review).countBy({ id })).toBe(1);
  });

  it.each(['warn', 'refuse'] as const)(
    "with readBeforeLock: '%s', a save() that changes nothing does not compare an early read",
    async (readBeforeLock) => {
      const other = await owners.add({ readBeforeLock }, { logger: sent });
      const room = await load(other);
      sent.take();
      await locked(() => other.repository(Room).save(room), other);
      expect(sent.take().filter((sql) => sql.includes('FROM "room"'))).toHaveLength(1);
    },
  );

  it('save() may replace a room that was read before the lock and deleted under it', async () => {
    const rooms = owner.repository(Room);
    await load();
    await locked(async () => {
      await rooms.delete(id);
      await rooms.save({ id, price: 5 });
    });
    expect(await load(plain)).toMatchObject({ price: 5 });
  });

  it('remove() does not let the raw UPDATE of a subscriber pass', async () => {
    owner.dataSource.subscribers.push({
      listenTo: () => Room,
      beforeRemove: ({ manager }) => manager.query(`UPDATE room SET price = 1 WHERE id = ${id + 1}`),
    });
    opened.atEnd(async () => owner.dataSource.subscribers.pop());

    await expect(locked(async () => owner.repository(Room).remove(await load()))).rejects.toMatchObject({
      code: 'UNFENCED_WRITE',
    });
    expect([await load(plain), await load(plain, id + 1)]).toMatchObject([{ price: 0 }, { price: 0 }]);
  });

  it('softRemove() and recover() of two rooms check each fence once', async () => {
    const rooms = owner.repository(Room);
    await locked(() =>
      owner.locks.withLock(`room:${id + 1}`, async () => {
        const both = [await load(), await load(owner, id + 1)];
        for (const [method, left] of [
          ['softRemove', 0],
          ['recover', 2],
        ] as const) {
          sent.take();
          await rooms[method](both);
          expect(sent.take().filter((sql) => /^UPDATE "room".*lock_fence/s.test(sql))).toHaveLength(2);
          expect(await plain.repository(Room).countBy([{ id }, { id: id + 1 }])).toBe(left);
        }
      }),
    );
  });
});
