// What the subscribers of an application, such as an audit log, see of a guarded write.

import { type EntitySubscriberInterface, EventSubscriber, type UpdateEvent } from 'typeorm';

import { describeOnEachDatabase } from '../../../support/databases.js';
import { Invoice, InvoiceLine } from '../../../support/invoices.js';
import { type Owner, Owners, seed } from '../../../support/owners.js';

const changes: string[] = [];

@EventSubscriber()
class AuditLog implements EntitySubscriberInterface {
  beforeUpdate = (event: UpdateEvent<object>) => this.record('before', event);
  afterUpdate = (event: UpdateEvent<object>) => this.record('after', event);

  record(when: string, { metadata, updatedColumns }: UpdateEvent<object>) {
    changes.push(`${when} ${metadata.name}: ${updatedColumns.map((column) => column.propertyName).join()}`);
  }
}

describeOnEachDatabase('A subscriber of the application', (start) => {
  let owners: Owners;

  beforeAll(async () => void (owners = await Owners.on(await start())));
  afterAll(() => owners.stop());

  async function changesSeenBy(owner: Owner, id: string) {
    const invoices = owner.repository(Invoice);
    await seed(owner, id);
    await owner.locks.withLock(`invoice:${id}`, async () => {
      const invoice = await invoices.findOneOrFail({
        where: { id },
        relations: { lines: { invoice: true } },
      });
      invoice.status = 'PAID';
      await invoices.save(invoice);
      await invoices.save(invoice);
      await invoices.save({ id, paid: 1 });
      await owner.repository(InvoiceLine).save(Object.assign(invoice.lines[0]!, { text: 'changed' }));
      await invoices.update({ id }, { paid: 2 });
    });
    return changes.splice(0);
  }

  it('sees the same updatedColumns as without the guard', async () => {
    const source = { subscribers: [AuditLog] };
    const expected = await changesSeenBy(await owners.add({ plain: true }, source), 'plain');
    expect(expected).toContain('after Invoice: status');
    expect(await changesSeenBy(await owners.add({}, source), 'guarded')).toEqual(expected);
  });
});
