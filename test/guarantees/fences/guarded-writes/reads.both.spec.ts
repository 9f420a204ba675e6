import type { QueryRunner } from 'typeorm';

import type { Lease } from 'nestjs-distributed-lock';
import { readAndFence, unfenced } from 'nestjs-distributed-lock/typeorm';

import { describeOnEachDialect } from '../../../support/databases.js';
import { Invoice, InvoiceLine, Label } from '../../../support/invoices.js';
import { contents, empty, type Owners, seed, withOwners, type Owner } from '../../../support/owners.js';
import { useHeldInvoice } from './held-invoice.js';

describeOnEachDialect('readAndFence()', (start, dialect) => {
  let owners: Owners, owner: Owner, successor: Owner, id: string, lease: Lease;
  const statements = useHeldInvoice(
    start,
    { siblings: ['b'] },
    (held) => ({ owners, owner, successor, id, lease } = held),
  );

  const rows = () => owner.repository(Invoice);
  const token = async (row = id): Promise<unknown> => {
    const query = rows().createQueryBuilder('i').addSelect('i.lockToken').withDeleted();
    return (await query.where({ id: row }).getOneOrFail()).lockToken;
  };

  it('returns the entity as findOne() does, and writes the token of its lock onto the row', async () => {
    const found = await rows().findOneByOrFail({ id });
    const fenced = await lease.run(() => readAndFence(Invoice, id));
    expect(fenced).toBeInstanceOf(Invoice);
    expect(fenced).toEqual(found);
    expect(Object.keys(fenced ?? {})).toEqual(Object.keys(found));
    expect(await token()).toBe(lease.token);
    expect(await token(`${id}-b`)).toBe(0);
    expect((await rows().findOneByOrFail({ id })).version).toBe(found.version);
  });

  it('is one statement on PostgreSQL, and a stamp and a read in one transaction elsewhere', async () => {
    await lease.run(() => readAndFence(Invoice, { id }));
    const begin = dialect === 'sqlite' ? 'BEGIN' : 'START';
    const verbs = statements.map((sql) => sql.split(' ')[0]);
    expect(verbs).toEqual(dialect === 'postgres' ? ['WITH'] : [begin, 'UPDATE', 'SELECT', 'COMMIT']);
  });

  it('returns an entity that can be saved under the same lock, and not later', async () => {
    const invoice = (await lease.run(() => readAndFence(Invoice, id))) as Invoice;
    await lease.run(() => rows().save(Object.assign(invoice, { status: 'SETTLED' })));
    expect(await rows().findOneByOrFail({ id })).toMatchObject({ status: 'SETTLED', version: 2 });
    const current = await owners.takeOver(lease, successor);
    const late = lease.run(() => rows().save(Object.assign(invoice, { status: 'LATE' })));
    await expect(late).rejects.toMatchObject({ code: 'FENCED_OUT' });
    await current.release();
  });

  it('finds the lock of a row whose id does not determine its key', async () => {
    const { id: lineId } = await owner.repository(InvoiceLine).findOneByOrFail({ invoice: { id } });
    const other = await owner.repository(InvoiceLine).findOneByOrFail({ invoice: { id: `${id}-b` } });
    await lease.run(async () => {
      expect(await readAndFence(InvoiceLine, lineId)).toMatchObject({ id: lineId, text: `line of ${id}` });
      await expect(readAndFence(InvoiceLine, other.id)).rejects.toMatchObject({ code: 'FENCED_OUT' });
    });
  });

  it('rejects a stale owner, whether the successor has written, or removed the row, or neither', async () => {
    const current = await owners.takeOver(lease, successor);
    const expectRejected = async (): Promise<void> => {
      const before = await contents(owner);
      await expect(lease.run(() => readAndFence(Invoice, id))).rejects.toMatchObject({ code: 'FENCED_OUT' });
      expect(await contents(owner)).toEqual(before);
    };
    await expectRejected();
    await current.run(() => successor.repository(Invoice).update({ id }, { paid: 1 }));
    await expectRejected();
    await current.run(async () => {
      await successor
        .repository(InvoiceLine)
        .remove(await successor.repository(InvoiceLine).findBy({ invoice: { id } }));
      await successor.repository(Invoice).remove(await successor.repository(Invoice).findBy({ id }));
    });
    await expectRejected();
    await current.release();
  });

  it('rejects a row of another lock', async () => {
    const rejection = { code: expect.stringMatching(/FENCED_OUT|UNFENCED_WRITE/) as string };
    await expect(lease.run(() => readAndFence(Invoice, `${id}-b`))).rejects.toMatchObject(rejection);
    expect(await token(`${id}-b`)).toBe(0);
  });

  it('returns null for a row that is not there, or soft-removed', async () => {
    await lease.run(async () => {
      await rows().softRemove(await rows().findOneByOrFail({ id }));
      expect(await readAndFence(Invoice, id)).toBeNull();
    });
    const none = await owners.hold(owner, 'invoice:none');
    expect(await none.run(() => readAndFence(Invoice, 'none'))).toBeNull();
    await none.release();
  });

  it('is part of the transaction whose manager it is given, and makes it roll back when it is rejected', async () => {
    const before = await contents(owner);
    const thrown = new Error('undone');
    const undone = lease.run(() =>
      owner.dataSource.transaction(async (manager) => {
        await readAndFence(Invoice, id, { manager });
        throw thrown;
      }),
    );
    await expect(undone).rejects.toBe(thrown);
    expect(await contents(owner)).toEqual(before);
    await owners.takeOver(lease, successor).then((current) => current.release());
    for (const row of [id, 'none']) {
      const stale = row === id ? lease : await owners.hold(owner, 'invoice:none');
      if (row === 'none') await (await owners.takeOver(stale, successor)).release();
      const swallowed = stale.run(() =>
        owner.dataSource.transaction(async (manager) => {
          await readAndFence(Invoice, row, { manager }).catch(() => undefined);
        }),
      );
      await expect(swallowed).rejects.toMatchObject({ code: 'FENCED_OUT' });
      if (row === 'none') await stale.release();
    }
  });

  it('is rejected outside an open transaction of the same lock, on databases with several connections', async () => {
    if (dialect === 'sqlite') return;
    const beside = lease.run(() => owner.dataSource.transaction(() => readAndFence(Invoice, id)));
    await expect(beside).rejects.toMatchObject({ code: 'OUTSIDE_TRANSACTION' });
    expect(await token()).toBe(0);
  });

  if (dialect !== 'sqlite')
    describe('with the manager of a query runner', () => {
      /** Returns the row, and the verbs that this runner has sent. */
      async function readOn(runner: QueryRunner, afterLoad?: () => Promise<unknown>) {
        const verbs: unknown[] = [];
        owner.dataSource.subscribers.push({
          afterLoad,
          beforeQuery: ({ query, queryRunner }) =>
            void (queryRunner === runner && verbs.push(query.split(' ')[0])),
        });
        try {
          return {
            row: await lease.run(() => readAndFence(Invoice, id, { manager: runner.manager })),
            verbs,
          };
        } finally {
          owner.dataSource.subscribers.pop();
          await runner.release();
        }
      }

      it('uses that runner, and begins no transaction on it', async () => {
        expect(await readOn(owner.dataSource.createQueryRunner())).toMatchObject({
          row: { id },
          verbs: dialect === 'postgres' ? ['WITH'] : ['UPDATE', 'SELECT', 'UPDATE'],
        });
      });

      it('uses another runner if that one is for a replica', async () => {
        expect(await readOn(owner.dataSource.createQueryRunner('slave'))).toMatchObject({
          row: { id },
          verbs: [],
        });
      });

      if (dialect === 'mysql')
        it('returns null if the row is removed between its two stamps', async () => {
          const { row } = await readOn(owner.dataSource.createQueryRunner(), () => empty(successor));
          expect(row).toBeNull();
        });
    });

  it('says what it needs: a lock, a fenced entity, a whole id', async () => {
    await expect(readAndFence(Invoice, id)).rejects.toMatchObject({ code: 'LOCK_NOT_HELD' });
    await expect(readAndFence(Invoice, id, { dataSource: owner.dataSource })).rejects.toMatchObject({
      code: 'UNFENCED_WRITE',
    });
    const config = {
      code: 'LOCK_CONFIG_INVALID',
      message: expect.stringContaining('Nothing was read') as string,
    };
    await lease.run(async () => {
      await expect(readAndFence(Label, 'x')).rejects.toMatchObject(config);
      await expect(readAndFence(class Unknown {}, 'x')).rejects.toMatchObject(config);
      await expect(readAndFence(Invoice, { status: 'READY' })).rejects.toMatchObject(config);
      await unfenced('nothing to fence by', () =>
        expect(readAndFence(Invoice, id)).rejects.toMatchObject({ code: 'UNFENCED_WRITE' }),
      );
    });
    expect(statements).toEqual([]);
  });

  it('raises the fence first, where acquiring does not', () =>
    withOwners(start, async (own) => {
      const late = await own.add({ fenceOnAcquire: false });
      await seed(late, 'x');
      const hold = await own.hold(late, 'invoice:x');
      expect(await hold.run(() => readAndFence(Invoice, 'x'))).toMatchObject({ id: 'x' });
      await hold.release();
    }));
});
