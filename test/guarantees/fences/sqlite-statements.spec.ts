import { describeOnDatabases } from '../../support/databases.js';
import { Invoice } from '../../support/invoices.js';
import { type Owner, Owners, seed } from '../../support/owners.js';

describeOnDatabases(['sqlite'], 'A guarded update on SQLite', (start) => {
  let owners: Owners;
  let owner: Owner;
  beforeAll(async () => {
    owners = await Owners.on(await start());
    owner = await owners.add();
    await seed(owner, '7', '07', '8');
  });
  afterAll(() => owners.stop());

  const update = (key: string, id: unknown, values: object) =>
    owner.locks.withLock(key, () => owner.repository(Invoice).update({ id: id as string }, values));

  it('has the same text under every lock and with all numbers, so that SQLite compiles it only once', async () => {
    const texts = new Set<string>();
    const listener = { beforeQuery: ({ query }: { query: string }) => void texts.add(query) };
    owner.dataSource.subscribers.push(listener);
    await update('invoice:7', '7', { paid: 1 });
    await update('invoice:8', '8', { paid: 2 });
    owner.dataSource.subscribers.pop();
    expect([...texts].filter((text) => text.startsWith('UPDATE "invoice"'))).toHaveLength(1);
  });

  it('stores and compares numbers as TypeORM does, which writes them into the text', async () => {
    expect(await update('invoice:7', 7, { paid: 5, status: 3 })).toMatchObject({ affected: 1 }); // not '07'
    const stored = 'SELECT status, paid, typeof(paid) AS type FROM invoice WHERE id = ?';
    expect(await owner.dataSource.query(stored, ['7'])).toEqual([{ status: '3', paid: 5, type: 'integer' }]);
  });
});
