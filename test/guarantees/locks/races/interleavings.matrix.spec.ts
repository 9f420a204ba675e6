import { memoryStore, type LockStore } from 'nestjs-distributed-lock';

import { describeOnEachDatabase } from '../../../support/databases.js';
import { Invoice, InvoiceLine } from '../../../support/invoices.js';
import { elsewhere, Owners, seed, withOwners, type Owner } from '../../../support/owners.js';
import { useTwoOwners } from '../../../support/two-owners.js';
import { untilSessionsWait } from '../../../support/waiting-sessions.js';

describeOnEachDatabase('Two owners of one lock', (start, dialect) => {
  let owners: Owners, first: Owner, second: Owner, id: string;
  useTwoOwners(start, (fixture) => ({ owners, first, second, id } = fixture));

  const read = (owner = second): Promise<Invoice> => owner.repository(Invoice).findOneByOrFail({ id });
  const pay = async (owner: Owner, amount: number, between = async (): Promise<unknown> => undefined) => {
    const invoice = await read(owner);
    await between();
    invoice.paid += amount;
    await owner.repository(Invoice).save(invoice);
  };

  it('lose an update without guards: the reason for all this', async () => {
    const [a, b] = [await owners.add({ plain: true }), await owners.add({ plain: true })];
    const stale = await owners.hold(a, `invoice:${id}`);
    const current = await owners.takeOver(stale, b);
    await stale.run(() => pay(a, 5, () => current.run(() => pay(b, 7))));
    expect((await read()).paid).toBe(5);
    await current.release();
  });

  it('lose no update with guards: the stale one is rejected, whichever comes first', async () => {
    const stale = await owners.hold(first, `invoice:${id}`);
    const current = await owners.takeOver(stale, second);
    const late = stale.run(() => pay(first, 5, () => current.run(() => pay(second, 7))));
    await expect(late).rejects.toMatchObject({ code: 'FENCED_OUT', outcome: 'unknown' });
    await expect(stale.run(() => pay(first, 5))).rejects.toMatchObject({ code: 'FENCED_OUT' });
    expect((await read()).paid).toBe(7);
    await current.release();
  });

  it('reject a copy that was loaded before the successor updated by query builder, without a version column', async () => {
    const stale = await owners.hold(first, `invoice:${id}`);
    const copy = await read(first);
    const current = await owners.takeOver(stale, second);
    await current.run(() =>
      second.repository(Invoice).createQueryBuilder().update().set({ paid: 7 }).where({ id }).execute(),
    );
    const save = stale.run(() => first.repository(Invoice).save(Object.assign(copy, { paid: 5 })));
    await expect(save).rejects.toMatchObject({ code: 'FENCED_OUT' });
    expect((await read()).paid).toBe(7);
    await current.release();
  });

  it('reject both of two saves that no lock protects', async () => {
    const copies = [await read(first), await read(second)];
    for (const copy of copies) {
      const save = first.repository(Invoice).save(Object.assign(copy, { paid: 5 }));
      await expect(save).rejects.toMatchObject({ code: 'UNFENCED_WRITE' });
    }
    expect((await read()).paid).toBe(0);
  });

  it('take turns: fifty payments through every kind of write add up, and one path without a lock is rejected', async () => {
    const kinds = [
      (owner: Owner) => pay(owner, 1),
      (owner: Owner) => owner.repository(Invoice).increment({ id }, 'paid', 1),
      async (owner: Owner) =>
        owner.repository(Invoice).update({ id }, { paid: (await read(owner)).paid + 1 }),
      (owner: Owner) =>
        owner.dataSource.transaction(async (manager) => {
          const invoice = await manager.findOneByOrFail(Invoice, { id });
          await manager.save(Object.assign(invoice, { paid: invoice.paid + 1 }));
        }),
    ];
    const payments = Array.from({ length: 50 }, (_, i) => {
      const owner = i % 2 === 0 ? first : second;
      const write = kinds[i % kinds.length] ?? pay;
      return owner.locks.withLock(
        `invoice:${id}`,
        { waitMs: 60_000 },
        async () => void (await write(owner, 1)),
      );
    });
    await expect(pay(first, 1)).rejects.toMatchObject({ code: 'UNFENCED_WRITE' });
    await Promise.all(payments);
    expect((await read()).paid).toBe(50);
  });

  it('stop a holder that blocked its event loop past the lease before it sends anything', async () => {
    const sent: string[] = [];
    first.dataSource.subscribers.push({ beforeQuery: ({ query }) => void sent.push(query) });
    const invoice = await read(first);
    const late = first.locks.withLock(`invoice:${id}`, { ttlMs: 60_000 }, async (lease) => {
      // Shortened only now, because acquiring may take longer than the short TTL. If extending does too, the lease is
      // already lost.
      await lease.extend(150).catch(() => undefined);
      const wakesAtMs = performance.now() + 3 * 150;
      while (performance.now() < wakesAtMs); // as SIGSTOP does: no timer fires, no renewal is sent
      await owners.store.release({ key: lease.qualifiedKey, ownerId: lease.ownerId, keepForMs: 0 }, 1_000);
      sent.length = 0;
      await expect(first.repository(Invoice).update({ id }, { paid: 5 })).rejects.toMatchObject({
        code: 'LEASE_LOST',
      });
      expect(sent).toEqual([]);
      const current = await elsewhere(() => owners.hold(second, `invoice:${id}`));
      await elsewhere(() => current.run(() => pay(second, 7)));
      await expect(first.repository(Invoice).save(Object.assign(invoice, { paid: 5 }))).rejects.toMatchObject(
        {
          code: 'LEASE_LOST',
        },
      );
      await current.release();
      return 'all of it';
    });
    await expect(late).rejects.toMatchObject({ code: 'LEASE_LOST', value: 'all of it' });
    expect((await read()).paid).toBe(7);
    first.dataSource.subscribers.pop();
  });

  it('wait for a successor whose fence is raised and not committed yet, and are then rejected', async () => {
    if (dialect === 'sqlite') return; // one writer at a time: the raise is committed, or has not begun
    const stale = await owners.hold(first, `invoice:${id}`);
    const plain = await owners.add({ plain: true });
    const raising = plain.dataSource.createQueryRunner();
    await raising.startTransaction();
    await raising.query(
      `UPDATE lock_fence SET token = token + 1, owner_id = 'successor' ` +
        `WHERE ${plain.dataSource.driver.escape('key')} = 'invoice:${id}'`,
    );
    let settled = false;
    const writes = [
      stale.run(() => first.repository(Invoice).update({ id }, { paid: 5 })),
      stale.run(() => first.repository(InvoiceLine).insert({ invoice: { id }, text: 'late' })),
      stale.run(async () =>
        first.repository(InvoiceLine).remove(await first.repository(InvoiceLine).findBy({ invoice: { id } })),
      ),
    ].map((write) => write.finally(() => (settled = true)));
    const outcomes = Promise.allSettled(writes);
    await untilSessionsWait(dialect, plain.dataSource, writes.length);
    expect(settled).toBe(false);
    await raising.commitTransaction();
    await raising.release();
    for (const outcome of await outcomes) {
      expect(outcome).toMatchObject({ status: 'rejected', reason: { code: 'FENCED_OUT' } });
    }
    expect((await read()).paid).toBe(0);
    await stale.release();
  });
});

describeOnEachDatabase('Tokens', (start) => {
  it('are compared as numbers up to 2^53 - 1, and come back as numbers', async () => {
    const tokens = [9, 10, 2 ** 53 - 2, 2 ** 53 - 1];
    await withOwners(
      start,
      async (owners) => {
        const owner = await owners.add();
        await seed(owner, '1');
        for (const expected of tokens) {
          await owner.locks.withLock('invoice:1', async () => {
            await owner.repository(Invoice).increment({ id: '1' }, 'paid', 1);
            const row = await owner
              .repository(Invoice)
              .createQueryBuilder('i')
              .addSelect('i.lockToken')
              .getOneOrFail();
            expect(row.lockToken).toBe(expected);
            expect(row.paid).toBe(tokens.indexOf(expected) + 1);
          });
        }
      },
      undefined,
      counting(tokens),
    );
  });
});

/** A store that gives out these tokens, one after the other. */
function counting(tokens: readonly number[]): LockStore {
  const honest = memoryStore();
  let next = 0;
  return {
    kind: 'counting',
    minTtlMs: honest.minTtlMs,
    keepsReleasedKeys: true,
    tryAcquire: async (claim, timeoutMs) => {
      const response = await honest.tryAcquire(claim, timeoutMs);
      return response.kind === 'busy' ? response : { kind: 'granted', token: tokens[next++] ?? Number.NaN };
    },
    renew: (claims, timeoutMs) => honest.renew(claims, timeoutMs),
    release: (request, timeoutMs) => honest.release(request, timeoutMs),
    close: () => honest.close(),
  };
}
