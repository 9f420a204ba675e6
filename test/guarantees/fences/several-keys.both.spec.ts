import { Column, Entity, In, PrimaryColumn } from 'typeorm';

import type { Lease } from 'nestjs-distributed-lock';
import { fencedTransaction, FencedBy, LockTokenColumn, unfenced } from 'nestjs-distributed-lock/typeorm';

import { describeOnEachDatabase } from '../../support/databases.js';
import { Owners, type Owner } from '../../support/owners.js';

@Entity()
@FencedBy('account:<id>')
class Account {
  @PrimaryColumn({ type: 'varchar', length: 60 })
  id!: string;

  @Column({ type: 'int' })
  balance!: number;

  @LockTokenColumn()
  lockToken!: number;
}

describeOnEachDatabase('Writes under the locks of two accounts', (start) => {
  let owners: Owners;
  let owner: Owner;
  let successor: Owner;
  let lease: Lease;

  beforeAll(async () => {
    owners = await Owners.on(await start(), [Account]);
    owner = await owners.add();
    successor = await owners.add();
  });
  beforeEach(async () => {
    await unfenced('the next test begins', async () => {
      await accounts().clear();
      await accounts().insert(['a', 'b', 'c'].map((id) => ({ id, balance: 100 })));
    });
    lease = await owner.locks.acquire(['account:b', 'account:a'], { ttlMs: 120_000 });
  });
  afterEach(() => lease[Symbol.asyncDispose]());
  afterAll(() => owners.stop());

  const accounts = () => owner.repository(Account);
  const balances = async () =>
    Object.fromEntries((await accounts().find()).map(({ id, balance }) => [id, balance]));
  /** Another process gets one of the two accounts, and this owner does not know. */
  const lose = async (key: string): Promise<Lease> => {
    const [lost] = lease.each.filter((one) => one.key === key) as [Lease];
    return owners.takeOver(lost, successor);
  };
  const read = async (): Promise<[Account, Account]> => [
    await accounts().findOneByOrFail({ id: 'a' }),
    await accounts().findOneByOrFail({ id: 'b' }),
  ];

  it('are done in one save()', async () => {
    await lease.run(async () => {
      const [from, to] = await read();
      from.balance -= 30;
      to.balance += 30;
      await accounts().save([from, to]);
    });
    expect(await balances()).toEqual({ a: 70, b: 130, c: 100 });
    const tokens = await accounts()
      .createQueryBuilder('a')
      .addSelect('a.lockToken')
      .orderBy('a.id')
      .getMany();
    expect(tokens.map(({ lockToken }) => lockToken)).toEqual([
      lease.tokenOf('account:a'),
      lease.tokenOf('account:b'),
      0,
    ]);
  });

  it.each(['account:a', 'account:b'])('are all rejected when %s has a new owner', async (key) => {
    const next = await lose(key);
    const write = async (work: () => Promise<unknown>): Promise<void> => {
      await expect(lease.run(work)).rejects.toMatchObject({ code: 'FENCED_OUT' });
      expect(await balances()).toEqual({ a: 100, b: 100, c: 100 });
    };
    const [from, to] = await lease.run(read);
    await write(() => accounts().save({ ...from, balance: 70 }));
    await write(() => accounts().save({ ...to, balance: 130 }));
    await write(() => accounts().update({ id: 'a' }, { balance: 70 }));
    await write(() => accounts().update({ id: 'b' }, { balance: 130 }));
    await write(() => accounts().remove([from]));
    await next.release();
  });

  it.each(['save', 'update'])(
    'complete a transfer whose first %s() has committed, and report it',
    async (method) => {
      const warn = jest.spyOn(process, 'emitWarning').mockImplementation(() => undefined);
      const write = (id: string, balance: number): Promise<unknown> =>
        method === 'save' ? accounts().save({ id, balance }) : accounts().update(id, { balance });
      owner.events.length = 0;
      await lease.run(() => write('a', 70));
      await (await lose('account:a')).release();
      await lease.run(() => write('b', 130));
      warn.mockRestore();
      expect(await balances()).toEqual({ a: 70, b: 130, c: 100 });
      expect(owner.events.filter(({ type }) => type === 'guard-violation')).toMatchObject([
        { kind: 'transaction', fix: expect.stringContaining('fencedTransaction') },
      ]);
    },
  );

  it('send SQL that grows linearly with the rows of one save()', async () => {
    const bytesFor = async (length: number) => {
      const rows = Array.from({ length }, (_, i) => ({ id: `${length}-${i}`, balance: 0 }));
      await accounts().insert(rows);
      let bytes = 0;
      owner.dataSource.subscribers.push({ beforeQuery: ({ query }) => void (bytes += query.length) });
      await owner.locks.withLock(
        rows.map(({ id }) => `account:${id}`),
        () => accounts().save(rows.map(({ id }) => ({ id, balance: 1 }))),
      );
      owner.dataSource.subscribers.pop();
      return bytes;
    };
    expect((await bytesFor(20)) / (await bytesFor(5))).toBeLessThan(5);
  });

  it('are done in one transaction, also when the first try is rolled back', async () => {
    const transfer = (amount: number) =>
      lease.run(() =>
        fencedTransaction(async (manager) => {
          await manager.decrement(Account, { id: 'a' }, 'balance', amount);
          await manager.increment(Account, { id: 'b' }, 'balance', amount);
          if (amount > 100) throw new Error('not enough money');
        }),
      );
    await expect(transfer(130)).rejects.toThrow('not enough money');
    await transfer(30);
    expect(await balances()).toEqual({ a: 70, b: 130, c: 100 });
  });

  it('do not commit when a lock was lost after the write', async () => {
    const transfer = lease.run(() =>
      fencedTransaction(async (manager) => {
        await manager.save(Account, { id: 'a', balance: 70 });
        lease.each.at(-1)?.lose('taken-over');
        return 'written';
      }),
    );
    await expect(transfer).rejects.toMatchObject({ code: 'LEASE_LOST' });
    expect(await balances()).toEqual({ a: 100, b: 100, c: 100 });
  });

  it('do not reach a third account', async () => {
    const write = lease.run(() => accounts().update({ id: In(['a', 'b', 'c']) }, { balance: 0 }));
    await expect(write).rejects.toMatchObject({ code: 'FENCED_OUT' });
    expect(await balances()).toEqual({ a: 100, b: 100, c: 100 });
  });
});
