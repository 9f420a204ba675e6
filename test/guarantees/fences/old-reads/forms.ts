// The forms in which a lock's owner can read a row and then write. Before each, the standby has missed a payment of 1 into the
// account and into its line.
import { readAndFence, unfenced } from 'nestjs-distributed-lock/typeorm';
import { type EntityManager, Equal, Or } from 'typeorm';

import { Account, Line, Receipt } from './accounts.js';

export interface Scene {
  readonly manager: EntityManager;
  /** Of the account, and of its line. */
  readonly id: string;
  /** The reads of `work` go to the standby. */
  old<T>(work: () => Promise<T>): Promise<T>;
  /** Loads the account from the standby. */
  oldRow(): Promise<Account>;
  freshRow(): Promise<Account>;
}

export interface Form {
  readonly work: (scene: Scene) => Promise<unknown>;
  /** What the account has after a right run. Default 11. */
  readonly paid?: number;
  /** What its line has after a right run. Default 1. */
  readonly ofLine?: number;
  /** True if the account is soft-deleted. */
  readonly isClosed?: boolean;
  /** `row`: the standby has missed the insert of the account. `nothing`: it stops only after the last owner's payment. */
  readonly missed?: 'row' | 'nothing';
}

const add = <T extends { paid: number }>(row: T, cents = 10): T =>
  Object.assign(row, { paid: row.paid + cents });
const set = ({ manager, id }: Scene, paid: number) => manager.update(Account, id, { paid });
const ifEmpty = (close: (scene: Scene, account: Account) => Promise<unknown>): Form => ({
  paid: 1,
  async work(scene) {
    const account = await scene.oldRow();
    if (account.paid === 0) await close(scene, account);
  },
});
const throughLines = (relationLoadStrategy: 'join' | 'query'): Form => ({
  paid: 1,
  ofLine: 11,
  async work({ manager, id, old }) {
    const options = { where: { id }, relations: { lines: true }, relationLoadStrategy };
    const account = await old(() => manager.findOneOrFail(Account, options));
    await manager.save(add(account.lines[0]!));
  },
});

/** The write fails, and a retry is right. */
export const REJECTED: Record<string, Form> = {
  'save()': { work: async (s) => s.manager.save(add(await s.oldRow())) },
  'save() whose own read is old too': {
    work: (s) => s.old(async () => s.manager.save(add(await s.freshRow()))),
  },
  'save() with a new row': {
    work: async (s) => s.manager.save([s.manager.create(Receipt, { id: s.id }), add(await s.oldRow())]),
  },
  'save() that finds its sum stored already': {
    paid: 2,
    work: async (s) => s.manager.save(add(await s.oldRow(), 1)),
  },
  'save() with a new row, that finds its sum stored already': {
    paid: 2,
    work: async (s) => s.manager.save([s.manager.create(Receipt, { id: s.id }), add(await s.oldRow(), 1)]),
  },
  'save() that finds its sum stored already, in a transaction that catches the error': {
    paid: 2,
    work: (s) =>
      s.manager.transaction(async (manager) => {
        await manager.insert(Receipt, { id: s.id });
        await manager.save(add(await s.oldRow(), 1)).catch(() => undefined);
      }),
  },
  'save() in a transaction that catches the error': {
    work: (s) =>
      s.manager.transaction(async (manager) => {
        await manager.insert(Receipt, { id: s.id });
        await manager.save(add(await s.oldRow())).catch(() => undefined);
      }),
  },
  'save() of a fresh object, which it compares with an old row': {
    paid: 0,
    async work(s) {
      const account = add(await s.freshRow(), -1);
      await s.old(() => s.manager.save(account));
    },
  },
  'save() of an old object after a fresh read': {
    async work(s) {
      const account = await s.oldRow();
      await s.freshRow();
      await s.manager.save(add(account));
    },
  },
  'save() of a copy': { work: async (s) => s.manager.save(Account, add({ ...(await s.oldRow()) })) },
  'save() of a cascade': {
    paid: 1,
    ofLine: 11,
    async work({ manager, id, old }) {
      const account = await old(() =>
        manager.findOneOrFail(Account, { where: { id }, relations: { lines: true } }),
      );
      add(account.lines[0]!);
      await manager.save(account);
    },
  },
  'save() of a joined row': throughLines('join'),
  'save() of a related row that has its own query': throughLines('query'),
  'update() by id': { work: async (s) => set(s, (await s.oldRow()).paid + 10) },
  'update() by id and alternatives': {
    async work({ manager, id, oldRow }) {
      const paid = (await oldRow()).paid + 10;
      await manager.update(Account, { id, note: Or(Equal(''), Equal('open')) }, { paid });
    },
  },
  'update() after a partial select': {
    async work(s) {
      const options = { where: { id: s.id }, select: { id: true, paid: true } };
      await set(s, (await s.old(() => s.manager.findOneOrFail(Account, options))).paid + 10);
    },
  },
  'update() after a select without the id': {
    async work(s) {
      const options = { where: { id: s.id }, select: { paid: true } };
      await set(s, (await s.old(() => s.manager.findOneOrFail(Account, options))).paid + 10);
    },
  },
  'save() of a row that a join has mapped to another property': {
    async work({ manager, id, old }) {
      const query = manager.createQueryBuilder(Line, 'l').where({ id });
      query.leftJoinAndMapOne('l.owner', Account, 'a', 'a.id = l.accountId');
      const { owner } = (await old(() => query.getOneOrFail())) as Line & { owner: Account };
      await manager.save(add(owner));
    },
  },
  'update() of a row whose lock key is not its id': {
    paid: 1,
    ofLine: 11,
    async work({ manager, id, old }) {
      const line = await old(() => manager.findOneByOrFail(Line, { accountId: id }));
      await manager.update(Line, id, { paid: line.paid + 10 });
    },
  },
  'update() of a constant': {
    paid: 1,
    work: (s) => s.oldRow().then(() => s.manager.update(Account, s.id, { note: 'seen' })),
  },
  'a query builder with the id': {
    async work({ manager, id, oldRow }) {
      const paid = (await oldRow()).paid + 10;
      await manager.createQueryBuilder().update(Account).set({ paid }).where('id = :id', { id }).execute();
    },
  },
  'a query builder with the id and another condition': {
    async work({ manager, id, oldRow }) {
      const update = manager
        .createQueryBuilder()
        .update(Account)
        .set({ paid: (await oldRow()).paid + 10 });
      await update.where('id = :id', { id }).andWhere("note = ''").execute();
    },
  },
  'upsert()': {
    work: async (s) => s.manager.upsert(Account, { id: s.id, paid: (await s.oldRow()).paid + 10 }, ['id']),
  },
  'save() of a many-to-many link': {
    paid: 1,
    work: (s) =>
      s.manager.transaction(async (manager) => {
        const receipts = [await manager.save(Receipt, { id: s.id })];
        await manager.save(Object.assign(await s.oldRow(), { receipts, paid: undefined }));
      }),
  },
  'remove()': ifEmpty(({ manager }, account) => manager.remove(account)),
  'softRemove()': ifEmpty(({ manager }, account) => manager.softRemove(account)),
  'delete()': ifEmpty(({ manager, id }) => manager.delete(Account, id)),
  'softDelete()': ifEmpty(({ manager, id }) => manager.softDelete(Account, id)),
  'restore()': { ...ifEmpty(({ manager, id }) => manager.restore(Account, id)), isClosed: true },
  'recover()': { ...ifEmpty(({ manager }, account) => manager.recover(account)), isClosed: true },
};

/** The write does not depend on an old read, and passes. */
export const CORRECT: Record<string, Form> = {
  'increment() after an old read': {
    work: (s) => s.oldRow().then(() => s.manager.increment(Account, { id: s.id }, 'paid', 10)),
  },
  'update() after an old read and a fresh one': {
    work: (s) => s.oldRow().then(async () => set(s, (await s.freshRow()).paid + 10)),
  },
  'update() after an old read and a fresh one without the id': {
    async work(s) {
      await s.oldRow();
      const { paid } = await s.manager.findOneOrFail(Account, {
        where: { id: s.id },
        select: { paid: true },
      });
      await set(s, paid + 10);
    },
  },
  'save() of a fresh object after an old read': {
    async work(s) {
      const account = await s.freshRow();
      await s.oldRow();
      await s.manager.save(add(account));
    },
  },
  'update() after an old read and readAndFence()': {
    async work(s) {
      await s.oldRow();
      await set(s, (await readAndFence(Account, s.id, { manager: s.manager }))!.paid + 10);
    },
  },
  'save() after a read from a standby that has missed nothing': {
    missed: 'nothing',
    work: async (s) => s.manager.save(add(await s.oldRow())),
  },
};

const findOrCreate = async ({ manager, id, old }: Scene) =>
  (await old(() => manager.findOneBy(Account, { id }))) ?? manager.create(Account, { id, paid: 0 });

/** These lose an update in silence. Each key is an item of the list in docs/reference/clusters.md. */
export const UNSEEN: Record<string, Record<string, Form>> = {
  'The owner has already written the row, even with `increment()`. The row then has its own token.': {
    'two reads and writes': {
      missed: 'nothing',
      async work(s) {
        for (const cents of [5, 5]) await set(s, (await s.oldRow()).paid + cents);
      },
    },
    'increment() between the read and the write': {
      async work(s) {
        const { paid } = await s.oldRow();
        await s.manager.increment(Account, { id: s.id }, 'paid', 0);
        await set(s, paid + 10);
      },
    },
  },
  'The standby lacks the row, and your code creates it with `save()` or `upsert()`.': {
    'save()': { missed: 'row', ofLine: 0, work: async (s) => s.manager.save(add(await findOrCreate(s))) },
    'upsert()': {
      missed: 'row',
      ofLine: 0,
      work: async (s) => s.manager.upsert(Account, add(await findOrCreate(s)), ['id']),
    },
  },
  'The value comes from a raw row, a sum, or another row than the one that you write.': {
    'a raw row': {
      async work(s) {
        const query = s.manager.createQueryBuilder(Account, 'a').select('a.paid', 'paid').where({ id: s.id });
        await set(s, (await s.old(() => query.getRawOne())).paid + 10);
      },
    },
    'another row': {
      paid: 1,
      ofLine: 11,
      work: async (s) => s.manager.update(Line, s.id, { paid: (await s.oldRow()).paid + 10 }),
    },
  },
  'You write a copy or a plain value of an old read, and have read a newer version since.': {
    'update()': {
      async work(s) {
        const { paid } = await s.oldRow();
        await s.freshRow();
        await set(s, paid + 10);
      },
    },
  },
  'A statement other than that of `save()` or `remove()` has several rows, or names its row in another way than by a parameter with the stored id.':
    {
      'update() by other criteria': {
        paid: 1,
        ofLine: 11,
        async work({ manager, id, old }) {
          const line = await old(() => manager.findOneByOrFail(Line, { id }));
          await manager.update(Line, { accountId: id }, { paid: line.paid + 10 });
        },
      },
      'a query builder with the id in its SQL': {
        async work({ manager, id, oldRow }) {
          const paid = (await oldRow()).paid + 10;
          await manager.createQueryBuilder().update(Account).set({ paid }).where(`id = '${id}'`).execute();
        },
      },
      'upsert() of two rows': {
        paid: 1,
        ofLine: 11,
        async work({ manager, id, old }) {
          const line = add(await old(() => manager.findOneByOrFail(Line, { id })));
          await manager.upsert(Line, [line, { id: `${id}b`, accountId: id }], ['id']);
        },
      },
    },
  'You put the old value into SQL, as with `decrement()` or `{ paid: () => String(total) }`.': {
    'update()': {
      async work(s) {
        const { paid } = await s.oldRow();
        await s.manager.update(Account, s.id, { paid: () => String(paid + 10) });
      },
    },
  },
  'The old read makes your code write nothing, or `save()` repeats it and finds nothing to change.': {
    'save()': {
      paid: 0,
      work: (s) =>
        s.old(async () =>
          s.manager.save([
            s.manager.create(Receipt, { id: s.id }),
            Object.assign(await s.freshRow(), { paid: 0 }),
          ]),
        ),
    },
    'a condition': { work: async (s) => (await s.oldRow()).paid > 0 && set(s, 11) },
  },
  'The query has `groupBy()`, `having()`, `distinct()`, a `UNION` or a common table expression.': {
    'distinct()': {
      async work(s) {
        const query = s.manager.createQueryBuilder(Account, 'a').distinct().where({ id: s.id });
        await s.manager.save(add(await s.old(() => query.getOneOrFail())));
      },
    },
  },
  'The lock has sent a statement in `unfenced()`, or a write that the guard cannot check.': {
    'unfenced()': {
      async work(s) {
        await unfenced('a report', () => s.manager.count(Account));
        await s.manager.save(add(await s.oldRow()));
      },
    },
  },
};
