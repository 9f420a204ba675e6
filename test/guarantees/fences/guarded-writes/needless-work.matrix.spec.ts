// The statements and calls that the guard saves when it already knows the answer.
import { Column, Entity, type EntityManager, ManyToOne, PrimaryColumn } from 'typeorm';

import { FencedBy, LockTokenColumn } from 'nestjs-distributed-lock/typeorm';

import { describeOnDatabases } from '../../../support/databases.js';
import { type Owner, Owners } from '../../../support/owners.js';
import { SentStatements } from '../../../support/sent-statements.js';

@Entity()
@FencedBy('wallet:<id>')
class Wallet {
  @PrimaryColumn('int') id!: number;
  @Column('int', { default: 0 }) balance!: number;
  @LockTokenColumn() lockToken!: number;
}

@Entity()
class Payout {
  @PrimaryColumn('int') id!: number;
  @ManyToOne(() => Wallet, { cascade: true }) wallet!: Wallet;
}

describeOnDatabases(['sqlite', 'postgres'], 'The guard', (start, dialect) => {
  const sent = new SentStatements();
  let owners: Owners, owner: Owner, plain: Owner, manager: EntityManager;
  let lastId = 0;

  beforeAll(async () => {
    owners = await Owners.on(await start(), [Wallet, Payout]);
    [owner, plain] = [await owners.add({}, { logger: sent }), await owners.add({ plain: true })];
    ({ manager } = owner.dataSource);
  });
  afterAll(() => owners.stop());

  async function newWallet(): Promise<number> {
    const id = ++lastId;
    await plain.repository(Wallet).insert({ id });
    return id;
  }

  if (dialect === 'sqlite')
    it('sends one text for updates with different numbers, so that it is compiled once', async () => {
      const ids = [await newWallet(), await newWallet()];
      sent.take();
      for (const id of ids)
        await owner.locks.withLock(`wallet:${id}`, () => manager.update(Wallet, id, { balance: id * 10 }));

      expect(new Set(sent.take().filter((sql) => sql.startsWith('UPDATE "wallet"'))).size).toBe(1);
      for (const id of ids)
        expect(await manager.findOneBy(Wallet, { id })).toMatchObject({ balance: id * 10 });
    });

  describe.each<[string, (inner: EntityManager, id: number) => Promise<unknown>]>([
    ['update()', (inner, id) => inner.update(Wallet, id, { balance: 1 })],
    ['upsert()', (inner, id) => inner.upsert(Wallet, { id, balance: 1 }, ['id'])],
  ])('after %s in a transaction', (_, write) => {
    it('does not check the fence again before COMMIT', async () => {
      const id = await newWallet();
      await owner.locks.withLock(`wallet:${id}`, () =>
        manager.transaction(async (inner) => {
          await write(inner, id);
          sent.take();
        }),
      );
      expect(sent.take()).toEqual(['COMMIT']);
    });

    it('does not check the other keys of a large lock again in the next write', async () => {
      const ids: number[] = [];
      while (ids.length < 8) ids.push(await newWallet());
      const fenceReadsOf = async (inner: EntityManager, id: number) => {
        sent.take();
        await write(inner, id);
        return sent
          .take()
          .join()
          .match(/lock_fence/g)?.length;
      };
      const [first, second] = await owner.locks.withLock(
        ids.map((id) => `wallet:${id}`),
        () =>
          manager.transaction(async (inner) => [
            await fenceReadsOf(inner, ids[0]!),
            await fenceReadsOf(inner, ids[1]!),
          ]),
      );
      expect(first).toBeGreaterThan(1);
      expect(second).toBe(1);
    });
  });

  describe('calls the code of the application as often as TypeORM does:', () => {
    /** An application may wrap `createQueryRunner()`, for example to set a tenant. */
    async function runnersOf({ dataSource }: Owner, work: () => Promise<unknown>): Promise<number> {
      const create = dataSource.createQueryRunner.bind(dataSource);
      let count = 0;
      dataSource.createQueryRunner = (mode) => {
        count += 1;
        return create(mode);
      };
      await work().finally(() => (dataSource.createQueryRunner = create));
      return count;
    }

    it('createQueryRunner() in a save() that changes nothing', async () => {
      const id = await newWallet();
      const count = (by: Owner) => runnersOf(by, () => by.repository(Wallet).save({ id, balance: 0 }));
      expect(await count(owner)).toBe(await count(plain));
    });

    it('createQueryRunner() in a save() that cascades to a row that was read under its lock', async () => {
      const count = async (by: Owner) => {
        const id = await newWallet();
        return by.locks.withLock(`wallet:${id}`, async () => {
          const wallet = await by.repository(Wallet).findOneByOrFail({ id });
          wallet.balance += 1;
          return runnersOf(by, () => by.repository(Payout).save({ id, wallet }));
        });
      };
      expect(await count(owner)).toBe(await count(plain));
    });

    it('the getter of a relation in a save() without a lock', async () => {
      const count = async (by: Owner) => {
        const id = await newWallet();
        let reads = 0;
        await by.repository(Payout).save({
          id,
          get wallet() {
            reads += 1;
            return { id };
          },
          set wallet(_) {},
        });
        return reads;
      };
      // TypeORM compares the rows a second time if there is a subscriber, as the guard is.
      const subscribed = await owners.add({ plain: true });
      subscribed.dataSource.subscribers.push({ beforeInsert: () => undefined });
      expect(await count(owner)).toBe(await count(subscribed));
    });
  });
});
