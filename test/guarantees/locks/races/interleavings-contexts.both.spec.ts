import { EventEmitter } from 'node:events';

import { unfenced } from 'nestjs-distributed-lock/typeorm';

import { describeOnEachDialect } from '../../../support/databases.js';
import { Invoice, InvoiceLine } from '../../../support/invoices.js';
import { contents, Owners, type Owner } from '../../../support/owners.js';
import { useTwoOwners } from '../../../support/two-owners.js';
import { deferred } from '../../../support/deferred.js';

describeOnEachDialect('Work that outlives its call, or runs beside many others', (start) => {
  let owners: Owners, first: Owner, second: Owner, id: string;
  useTwoOwners(start, (fixture) => ({ owners, first, second, id } = fixture));

  const read = (owner = second): Promise<Invoice> => owner.repository(Invoice).findOneByOrFail({ id });
  const pay = async (owner: Owner, amount: number): Promise<void> => {
    const invoice = await read(owner);
    invoice.paid += amount;
    await owner.repository(Invoice).save(invoice);
  };

  it('is rejected once its call has ended, in the name of the lock it outlived', async () => {
    const over = deferred();
    let slow: Promise<unknown> = Promise.resolve();
    const call = first.locks.withLock(`invoice:${id}`, async () => {
      slow = over.promise.then(() => first.repository(Invoice).update({ id }, { paid: 5 }));
      slow.catch(() => undefined);
      await Promise.all([Promise.reject(new Error('failed fast')), slow]);
    });
    await expect(call).rejects.toThrow('failed fast');
    const current = await owners.hold(second, `invoice:${id}`);
    over.resolve();
    await expect(slow).rejects.toMatchObject({
      code: 'LOCK_NOT_HELD',
      message: expect.stringContaining(`Lock "invoice:${id}" has been released`) as string,
    });
    expect((await read()).paid).toBe(0);
    await current.release();
  });

  it('acquires the lock again as a handler that outlives its emitter, and writes under its own token', async () => {
    const emitter = new EventEmitter();
    const over = deferred();
    let handled: Promise<unknown> = Promise.resolve();
    emitter.on('settled', () => {
      handled = over.promise.then(() =>
        first.locks.withLock(`invoice:${id}`, (lease) => pay(first, 2).then(() => lease.token)),
      );
    });
    const outer = await first.locks.withLock(`invoice:${id}`, async (lease) => {
      await pay(first, 1);
      emitter.emit('settled');
      return lease.token;
    });
    over.resolve();
    expect(await handled).toBeGreaterThan(outer);
    expect((await read()).paid).toBe(3);
  });

  it('finds its own token in each of 40 parallel bodies, also behind emitters, timers and callbacks of drivers', async () => {
    const ids = Array.from({ length: 40 }, (_, i) => `p${id}-${i}`);
    await unfenced('rows', () => first.repository(Invoice).insert(ids.map((each) => ({ id: each }))));
    const tokens = new Map<string, number>();
    const allAreIn = deferred();
    const bodies: Promise<unknown>[] = [];
    // They enter one at a time: concurrent acquisitions would share the timeout for raising their fences.
    for (const each of ids) {
      const isIn = deferred();
      const body = first.locks.withLock(`invoice:${each}`, { ttlMs: 120_000 }, async (lease) => {
        tokens.set(each, lease.token);
        isIn.resolve();
        await allAreIn.promise;
        await new Promise((resolve) => setTimeout(resolve, Math.random() * 5));
        await first.repository(Invoice).update({ id: each }, { status: each });
      });
      bodies.push(body);
      await Promise.race([isIn.promise, body]);
    }
    allAreIn.resolve();
    await Promise.all(bodies);
    const rows = await first.repository(Invoice).createQueryBuilder('i').addSelect('i.lockToken').getMany();
    for (const row of rows.filter((each) => tokens.has(each.id))) {
      expect(row).toMatchObject({ status: row.id, lockToken: tokens.get(row.id) });
    }
    expect(tokens.size).toBe(ids.length);
  });

  it('lets only the current owner delete the children that TypeORM treats as orphans', async () => {
    await unfenced('a second line', () =>
      first.repository(InvoiceLine).insert({ invoice: { id }, text: 'second' }),
    );
    const before = await contents(first);
    const save = async () => {
      const invoice = await first.repository(Invoice).findOneOrFail({
        where: { id, lines: { text: 'second' } },
        relations: { lines: true },
      });
      await first.repository(Invoice).save(invoice);
    };
    const stale = await owners.hold(first, `invoice:${id}`);
    await (await owners.takeOver(stale, await owners.add())).release();
    await expect(stale.run(save)).rejects.toMatchObject({ code: 'FENCED_OUT' });
    expect(await contents(first)).toEqual(before);
    await stale.release();
    await first.locks.withLock(`invoice:${id}`, save);
    expect(await first.repository(InvoiceLine).findBy({ invoice: { id } })).toMatchObject([
      { text: 'second' },
    ]);
  });
});
