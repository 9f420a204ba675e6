// Which token a write carries when its call has several locks, a released one, a received token, or runs a migration.
import { AsyncResource } from 'node:async_hooks';

import type { MigrationInterface, QueryRunner } from 'typeorm';

import type { Lease } from 'nestjs-distributed-lock';
import { readAndFence, unfenced, withExpectedLockToken } from 'nestjs-distributed-lock/typeorm';

import { describeOnDatabases } from '../../../support/databases.js';
import { Invoice, InvoiceLine } from '../../../support/invoices.js';
import type { Owner, Owners } from '../../../support/owners.js';
import { useHeldInvoice } from './held-invoice.js';

describeOnDatabases(['sqlite'], 'A write', (start) => {
  let owners: Owners, owner: Owner, id: string, lease: Lease;
  useHeldInvoice(start, { siblings: ['b'] }, (held) => ({ owners, owner, id, lease } = held));

  const invoices = () => owner.repository(Invoice);

  it('after its lock was released names that lock', async () => {
    const save = () => invoices().save({ id: `${id}-b`, paid: 1 });
    const later = await owner.locks.withLock(`invoice:${id}-b`, () => AsyncResource.bind(save));
    await expect(later()).rejects.toMatchObject({ code: 'LOCK_NOT_HELD', key: `invoice:${id}-b` });
  });

  it('under other locks says how many the call holds', async () => {
    const save = () => invoices().save({ id: `${id}-b`, paid: 1 });
    await expect(owner.locks.withLock(['invoice:x', 'invoice:y', 'invoice:z'], save)).rejects.toThrow(
      /This call holds "invoice:[xyz]" and 2 more\./,
    );
  });

  it('under many keys may name a row of another lock that does not exist', async () => {
    const keys = [`${id}-b`, ...'abcdefghi'].map((one) => `invoice:${one}`);
    const pay = (row: string) => owner.locks.withLock(keys, () => invoices().update(row, { paid: 1 }));
    expect(await pay('missing')).toMatchObject({ affected: 0 });
    await expect(pay(id)).rejects.toMatchObject({ code: 'FENCED_OUT' });
  });

  it('inside unfenced() carries no received token', async () => {
    const line = await owner.repository(InvoiceLine).findOneByOrFail({ invoice: { id } });
    const read = () => readAndFence(InvoiceLine, line.id, { dataSource: owner.dataSource });
    await withExpectedLockToken({ [lease.key]: lease.token }, async () => {
      expect(await read()).toMatchObject({ id: line.id });
      await expect(unfenced('a repair', read)).rejects.toMatchObject({ code: 'UNFENCED_WRITE' });
    });
  });

  it('of a migration under the lock of one row needs no lock for another', async () => {
    class Pay1700000000000 implements MigrationInterface {
      async up({ manager }: QueryRunner): Promise<void> {
        await manager.update(Invoice, `${id}-b`, { paid: 1 });
      }
      async down(): Promise<void> {}
    }
    const { dataSource, locks } = await owners.add({}, { migrations: [Pay1700000000000] });
    await locks.withLock('invoice:other', () => dataSource.runMigrations());
    expect(await invoices().findOneBy({ id: `${id}-b` })).toMatchObject({ paid: 1 });
  });
});
