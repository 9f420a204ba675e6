// A DataSource may be guarded while a call runs, as those of tenants are.
import { IdempotencyService, memoryIdempotencyStore } from 'nestjs-distributed-lock';
import { guardDataSource } from 'nestjs-distributed-lock/typeorm';

import { describeOnDatabases } from '../support/databases.js';
import { Invoice, InvoiceLine, Label } from '../support/invoices.js';
import type { Owner, Owners } from '../support/owners.js';
import { useTwoOwners } from '../support/two-owners.js';

describeOnDatabases(['postgres'], 'A second DataSource', (start) => {
  let owners: Owners;
  let first: Owner;
  useTwoOwners(start, (fixture) => ({ owners, first } = fixture));

  async function guardAnother() {
    const dataSource = await owners.database.connect({ entities: [Invoice, InvoiceLine, Label] });
    guardDataSource(dataSource, first.locks);
    return dataSource;
  }

  it('can be guarded and written during an idempotent call, which then completes', async () => {
    const calls = new IdempotencyService({ store: memoryIdempotencyStore(), locks: first.locks });
    const label = () =>
      calls.runOnce({ key: 'label' }, {}, async () => {
        await (await guardAnother()).manager.insert(Label, { name: 'new' });
        return 'inserted';
      });
    expect([await label(), await label()]).toEqual(['inserted', 'inserted']);
    await calls.close(0);
    expect(await first.repository(Label).count()).toBe(1);
  });
});
