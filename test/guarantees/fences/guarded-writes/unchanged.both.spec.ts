import type { Lease } from 'nestjs-distributed-lock';

import { describeOnEachDialect } from '../../../support/databases.js';
import { Invoice, InvoiceLine } from '../../../support/invoices.js';
import { type Owners, type Owner } from '../../../support/owners.js';
import { useHeldInvoice } from './held-invoice.js';

describeOnEachDialect('A save() that changes nothing', (start) => {
  let owners: Owners, owner: Owner, successor: Owner, id: string, lease: Lease;
  const statements = useHeldInvoice(
    start,
    { siblings: ['b'] },
    (held) => ({ owners, owner, successor, id, lease } = held),
  );

  const rows = () => owner.repository(Invoice);
  const read = (row = id) => rows().findOneByOrFail({ id: row });

  it('passes under the lock, with one query of the fence and no write', async () => {
    const invoice = await read();
    await lease.run(() => rows().save(invoice));
    expect(statements.filter((sql) => sql.includes('lock_fence'))).toHaveLength(1);
    expect(statements.every((sql) => sql.startsWith('SELECT'))).toBe(true);
    expect((await read()).version).toBe(1);
  });

  it('is rejected for a stale owner, like one that changes something', async () => {
    const invoice = await read();
    const current = await owners.takeOver(lease, successor);
    const saves: (() => Promise<unknown>)[] = [
      () => rows().save(invoice),
      () => rows().save([invoice]),
      () => owner.dataSource.manager.save(Invoice, { id }),
      () => owner.dataSource.transaction((m) => m.save(invoice).catch(() => undefined)),
    ];
    for (const save of saves) {
      await expect(lease.run(save)).rejects.toMatchObject({ code: 'FENCED_OUT' });
    }
    await current.release();
  });

  it('queries the fence once for each lock, and not for rows whose guard has been evaluated', async () => {
    const other = await lease.run(() => owners.hold(owner, `invoice:${id}-b`));
    const all = [Object.assign(await read(), { status: 'SETTLED' }), await read(`${id}-b`)];
    statements.length = 0;
    await other.run(() => rows().save(all));
    expect(statements.filter((sql) => /^SELECT.*lock_fence/.test(sql))).toHaveLength(1);
    await owners.takeOver(other, successor).then((current) => current.release());
    const again = [Object.assign(await read(), { status: 'AGAIN' }), await read(`${id}-b`)];
    await expect(other.run(() => rows().save(again))).rejects.toMatchObject({
      code: 'FENCED_OUT',
    });
    await other.release();
  });

  it('passes without a lock, as nothing was written', async () => {
    await rows().save(await read());
    expect(statements.filter((sql) => sql.includes('lock_fence'))).toEqual([]);
    await rows().save([]);
    await owner.repository(InvoiceLine).save(await owner.repository(InvoiceLine).findOneByOrFail({}));
  });
});
