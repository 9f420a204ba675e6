/* MySQL and MariaDB commit before DDL. A transfer must not lose its credit to that, unless its error says so. */
import { sql, type Transaction } from 'kysely';

import { describeOnDatabases } from '../support/databases.js';
import { Bank } from './bank.js';
import { kysely } from './libraries.js';

type Tx = Transaction<object>;

describeOnDatabases(['mariadb', 'mysql'], 'A transfer in a fenced transaction', (_start, _dialect, kind) => {
  const bank = new Bank(kind, kysely);

  async function transfer(between: (tx: Tx) => unknown) {
    const [{ db, locks, client }, from, to] = [
      await bank.replica(),
      await bank.account(),
      await bank.account(),
    ];
    const work = async (tx: unknown) => {
      await client.write(tx, from.id, -10);
      await between(tx as Tx);
      await client.write(tx, to.id, 10);
    };
    const error = await locks
      .withLock(from.key, () => db.transaction(work))
      .catch((thrown: unknown) => thrown);
    return { error, balances: [await from.balance(), await to.balance()] };
  }

  const table = (tx: Tx, name: string) => tx.schema.createTable(name).addColumn('id', 'integer');

  it.each<[string, (tx: Tx) => unknown]>([
    ['createTable()', (tx) => table(tx, 'archive').execute()],
    ['createIndex()', (tx) => tx.schema.createIndex('by_balance').on('account').column('balance').execute()],
    ['dropTable()', (tx) => tx.schema.dropTable('archive').ifExists().execute()],
    [
      'a schema builder without plugins',
      (tx) => tx.schema.withoutPlugins().dropView('old').ifExists().execute(),
    ],
  ])('commits nothing if it calls %s', async (_name, define) => {
    expect(await transfer(define)).toMatchObject({
      error: { code: 'OUTSIDE_TRANSACTION' },
      balances: [0, 0],
    });
  });

  it.each<[string, (tx: Tx) => unknown]>([
    ['creates a temporary table', (tx) => table(tx, 'scratch').temporary().execute()],
    [
      'does so with modifyFront()',
      (tx) =>
        table(tx, 'scratch')
          .modifyFront(sql`temporary`)
          .execute(),
    ],
    ['only compiles DDL', (tx) => table(tx, 'archive').compile()],
  ])('commits if it %s', async (_name, define) => {
    expect(await transfer(define)).toEqual({ error: undefined, balances: [-10, 10] });
  });

  it('says that a part may have been committed if a procedure commits', async () => {
    await bank.admin.query('CREATE PROCEDURE close_day() COMMIT');
    expect(await transfer((tx) => sql`CALL close_day()`.execute(tx))).toMatchObject({
      error: { name: 'RolledBackAtCommitError', message: expect.stringContaining('may have been committed') },
      balances: [-10, 0],
    });
  });

  it('does not say that nothing was written if it sends DDL after such a procedure', async () => {
    await bank.admin.query('CREATE PROCEDURE close_month() COMMIT');
    const { error, balances } = await transfer(async (tx) => {
      await sql`CALL close_month()`.execute(tx);
      await sql`DROP TABLE IF EXISTS archive`.execute(tx);
    });
    expect([String(error), balances]).toEqual([expect.not.stringMatching(/nothing/i), [-10, 0]]);
    expect(error).toHaveProperty('code', 'OUTSIDE_TRANSACTION');
  });
});
