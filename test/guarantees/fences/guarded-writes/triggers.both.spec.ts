// A stale write fails in its own expression, so no trigger sees it, and no error shows its row.

import { inspect } from 'node:util';

import { Column, DeleteDateColumn, Entity, type EntityManager, PrimaryColumn } from 'typeorm';

import { FencedBy, LockTokenColumn, readAndFence } from 'nestjs-distributed-lock/typeorm';

import { describeOnDatabases } from '../../../support/databases.js';
import { contents, type Owner, Owners } from '../../../support/owners.js';

const SECRET = 'secret-card-number';

@Entity()
@FencedBy('wallet:<id>')
class Wallet {
  @PrimaryColumn('int') id!: number;
  @Column('int', { default: 0 }) cents!: number;
  @Column('varchar', { select: false, default: SECRET }) card!: string;
  @DeleteDateColumn() deletedAt?: Date;
  @LockTokenColumn() token!: number;
}

/** The body of a BEFORE trigger, for PostgreSQL and for MySQL. */
const TRIGGERS = {
  'does nothing': ['NULL', 'SET NEW.cents = NEW.cents'],
  'replaces NULL': ['NEW.token := COALESCE(NEW.token, 0)', 'SET NEW.token = COALESCE(NEW.token, 0)'],
  'keeps a history': ['INSERT INTO history VALUES (NEW.token)', 'INSERT INTO history VALUES (NEW.token)'],
};

type Write = (manager: EntityManager, id: number) => Promise<unknown>;

const INSERTS: Record<string, Write> = {
  'insert()': (manager, id) => manager.insert(Wallet, { id }),
  'orIgnore()': (manager, id) =>
    manager.createQueryBuilder().insert().into(Wallet).values({ id }).orIgnore().execute(),
};

const CHANGES: Record<string, Write> = {
  'save()': (manager, id) => manager.save(Wallet, { id, cents: 1 }),
  'update()': (manager, id) => manager.update(Wallet, id, { cents: 1 }),
  'upsert()': (manager, id) => manager.upsert(Wallet, { id, cents: 1 }, ['id']),
  'softDelete()': (manager, id) => manager.softDelete(Wallet, id),
  'softRemove()': (manager, id) => manager.softRemove(Wallet, { id }),
  'delete()': (manager, id) => manager.delete(Wallet, id),
  'remove()': (manager, id) => manager.remove(manager.create(Wallet, { id })),
  'readAndFence()': (manager, id) => readAndFence(Wallet, id, { manager }),
};

describeOnDatabases(['postgres', 'mariadb', 'mysql'], 'A stale write', (start, dialect) => {
  describe.each(Object.entries(TRIGGERS))('beside a trigger that %s', (_, [onPostgres, onMysql]) => {
    let owners: Owners, owner: Owner, successor: Owner;
    let lastId = 0;

    beforeAll(async () => {
      owners = await Owners.on(await start(), [Wallet]);
      const { dataSource } = await owners.add({ plain: true });
      await dataSource.query('CREATE TABLE history (old_token bigint NOT NULL)');
      if (dialect === 'postgres')
        await dataSource.query(
          `CREATE FUNCTION hook() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN ${onPostgres}; RETURN NEW; END'`,
        );
      const action = dialect === 'postgres' ? 'EXECUTE FUNCTION hook()' : onMysql;
      for (const verb of ['insert', 'update'])
        await dataSource.query(`CREATE TRIGGER on_${verb} BEFORE ${verb} ON wallet FOR EACH ROW ${action}`);
      [owner, successor] = [await owners.add(), await owners.add()];
    });
    afterAll(() => owners.stop());

    it.each(Object.entries({ ...CHANGES, ...INSERTS }))(
      'by %s fails without showing its row, and the next owner passes',
      async (name, write) => {
        const { manager } = owner.dataSource;
        const id = ++lastId;
        if (name in CHANGES) await manager.insert(Wallet, { id });
        const before = await contents(owner);
        const error = await owner.locks
          .withLock(`wallet:${id}`, async (lease) => {
            await (await owners.takeOver(lease, successor)).release();
            await write(manager, id);
          })
          .catch((thrown: unknown) => thrown);
        expect(error).toMatchObject({ code: 'FENCED_OUT' });
        expect(inspect(error, { depth: 5 })).not.toContain(SECRET);
        expect(await contents(owner)).toEqual(before);
        await owner.locks.withLock(`wallet:${id}`, () => write(manager, id));
        expect(await contents(owner)).not.toEqual(before);
      },
    );
  });
});
