/* The key of an inner lock must reach the server before the first write, also where a library batches or defers it. */
import { describeOnDatabases } from '../../support/databases.js';
import { Bank, type Replica } from '../bank.js';
import { mikroOrm, type MikroOrmClient, prisma, prisma8, runsOn } from '../libraries.js';
import type { PrismaClient } from '../prisma-client.js';
import { install } from './outcome.js';

type Write = (tx: PrismaClient, id: number, replica: Replica) => unknown;
const data = { balance: 1 };

const PRISMA: Write[] = [
  (tx, id) => tx.account.updateMany({ where: { id }, data }),
  (tx, id) => tx.account.upsert({ where: { id }, update: data, create: { id, ...data } }),
  (tx, id) => tx.$executeRaw`UPDATE account SET balance = 1 WHERE id = ${id}`,
  (tx, id) => tx.$transaction([tx.account.updateMany({ where: { id }, data })]),
  (tx, id) => Promise.all([1, 2, 3].map(() => tx.account.updateMany({ where: { id }, data }))),
];
const PRISMA_8: Write[] = [
  (tx, id, { client }) => client.execute(tx, `UPDATE account SET balance = 1 WHERE id = ${id}`),
  (tx, id, { client }) => Promise.all([1, 2, 3].map(() => client.write(tx, id, 1))),
];
const MIKRO_ORM: Write[] = [
  (em, id, { client }) => (em.getReference((client as MikroOrmClient).Account, id).balance = 1),
];

for (const [name, library, writes] of [
  ['Prisma', prisma, PRISMA],
  ['Prisma 8', prisma8(), PRISMA_8],
  ['MikroORM 6', mikroOrm(6), MIKRO_ORM],
  ['MikroORM 7', mikroOrm(7), MIKRO_ORM],
] as const)
  describeOnDatabases(
    runsOn(name, 'mariadb') ? ['postgres', 'mariadb'] : ['postgres'],
    name,
    (_start, _dialect, kind) => {
      const bank = new Bank(kind, library);

      it('passes the trigger with its first write under an inner lock', async () => {
        await install(bank, 'account', { key: 'account:<id>' });
        const replica = await bank.replica();
        // Twice, because a cached query is sent sooner.
        for (const write of [...writes, ...writes]) {
          const { id, key, balance } = await bank.account();
          const work = (tx: unknown) => replica.locks.withLock(key, async () => await write(tx, id, replica));
          await replica.db.transaction(work, { requireLock: false, isolation: 'READ COMMITTED' });
          expect(await balance()).toBe(1);
        }
      });
    },
  );
