// With `fenceOnAcquire: false`, the first statement under a lock raises its fence, whichever way it takes.
import { describeOnDatabases } from '../../support/databases.js';
import { deferred } from '../../support/deferred.js';
import { Invoice, Label } from '../../support/invoices.js';
import { elsewhere, type Owner } from '../../support/owners.js';
import { useTwoOwners } from '../../support/two-owners.js';

let first: Owner;
let second: Owner;
let id: string;
const useLateOwners = (start: Parameters<typeof useTwoOwners>[0]) =>
  useTwoOwners(start, (fixture) => ({ first, second, id } = fixture), { fenceOnAcquire: false });

describeOnDatabases(['mariadb'], 'A stream', (start) => {
  useLateOwners(start);

  it('reads only after the fence has its token', () =>
    first.locks.withLock(`invoice:${id}`, async ({ token }) => {
      const runner = first.dataSource.createQueryRunner();
      const rows = await (await runner.stream('SELECT token FROM lock_fence')).toArray();
      await runner.release();
      expect(rows.map((row) => Number(row.token))).toContain(token);
    }));
});

describeOnDatabases(['sqlite'], "A statement beside another call's transaction", (start) => {
  useLateOwners(start);

  it('does not hold up that transaction while it waits for its fence', async () => {
    const [begun, issued] = [deferred(), deferred()];
    await first.locks.withLock('invoice:self-test', () => first.repository(Label).count());
    const other = elsewhere(() =>
      first.dataSource.transaction(async (manager) => {
        begun.resolve();
        await issued.promise;
        await manager.insert(Label, { name: 'written' });
      }),
    );
    await begun.promise;
    const seen = await first.locks.withLock(`invoice:${id}`, async () => {
      const reading = first.dataSource.query('SELECT name FROM label');
      issued.resolve();
      await first.repository(Invoice).update({ id }, { paid: 1 });
      return reading;
    });
    await other;
    expect(seen).toEqual([{ name: 'written' }]);
    expect(await second.repository(Invoice).findOneBy({ id })).toMatchObject({ paid: 1 });
  });
});
