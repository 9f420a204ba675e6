// The programs of test/guarantees/transactions/stale-commits, as far as they apply to the fenced transactions of other libraries.
import type { Bank, Replica } from './bank.js';

const WRITES = {
  'sets the same balance': ({ client }: Replica, tx: unknown, id: number) => client.write(tx, id, 1),
  'updates only an empty account': ({ client }: Replica, tx: unknown, id: number) =>
    client.execute(tx, `UPDATE account SET balance = 1 WHERE id = ${id} AND balance = 0`),
  'only reads the account': ({ client }: Replica, tx: unknown, id: number) => client.read(tx, id),
};

const PROGRAMS = Object.entries(WRITES).flatMap(([name, write]) =>
  [
    { owner: 'is unaware', code: 'FENCED_OUT' },
    { owner: 'knows of its loss', code: 'LEASE_LOST' },
  ].map((loss) => ({ name, write, ...loss })),
);

export function staleCommits(bank: Bank): void {
  it('commits no payment of a stale owner whose successor has written the same values', async () => {
    const [stale, next] = [await bank.replica(), await bank.replica()];
    await bank.admin.query('CREATE TABLE payment (account int NOT NULL)');
    for (const { name, write, owner, code } of PROGRAMS) {
      const { id, key } = await bank.account();
      const pay = (replica: Replica) => async (tx: unknown) => {
        await write(replica, tx, id);
        await replica.client.execute(tx, `INSERT INTO payment VALUES (${id})`);
      };
      const lease = await stale.locks.acquire(key);
      await bank.expire(lease);
      await next.locks.withLock(key, () => next.db.transaction(pay(next)));
      if (owner === 'knows of its loss') await lease.extend(120_000).catch(() => undefined);
      const error: unknown = await stale.db
        .transaction(pay(stale), { leases: [lease] })
        .catch((thrown: unknown) => thrown);
      const payments: unknown = await bank.admin.query(`SELECT account FROM payment WHERE account = ${id}`);
      expect({ name, owner, error, payments }).toMatchObject({
        name,
        owner,
        error: { code },
        payments: [{ account: id }],
      });
    }
  });
}
