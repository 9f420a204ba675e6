import { on } from 'node:events';
import { createInterface } from 'node:readline';

import { LockService } from 'nestjs-distributed-lock';
import { guardDataSource } from 'nestjs-distributed-lock/typeorm';

import { Invoice, InvoiceLine, Label } from '../../support/invoices.js';
import { databaseAt, lockStoreAt } from '../../support/store-places.js';

/** The input of the process, as JSON in its first argument. */
export interface StuckHolderOrder {
  readonly store: string;
  /** With the table of invoices, which it guards. */
  readonly database: string;
  /** The ttl of each lock, by invoice. */
  readonly invoices: Readonly<Record<string, number>>;
}

/**
 * Holds invoices as `billing-1`, says `holding`, and hangs. `write 42` makes it write an invoice under its lock, and print what came of it:
 * `42 FENCED_OUT`. `stop` stops the process, at a moment when it has no file locked. `freeze 42` writes the invoice in a
 * transaction, says `42 frozen`, and stops the process before COMMIT. `freeze 42 unguarded` writes a label instead.
 */
async function hang({ store, database, invoices }: StuckHolderOrder): Promise<void> {
  const dataSource = await databaseAt(database, { entities: [Invoice, InvoiceLine, Label] }).initialize();
  const locks = new LockService({
    name: 'billing-1',
    namespace: 'shop',
    stores: { default: lockStoreAt({ place: store }) },
  });
  guardDataSource(dataSource, locks);
  const orders = createInterface(process.stdin);
  orders.on('line', (order) => void (order === 'stop' && process.kill(process.pid, 'SIGSTOP')));
  const freezeInTransaction = (id: string, isGuarded: boolean): Promise<void> =>
    dataSource.transaction(async (manager) => {
      if (isGuarded) await manager.update(Invoice, { id }, { status: 'UNCOMMITTED' });
      else await manager.insert(Label, { name: id });
      process.stdout.write(`${id} frozen\n`);
      process.kill(process.pid, 'SIGSTOP');
    });
  const work = async (id: string): Promise<void> => {
    held += 1;
    if (held === Object.keys(invoices).length) process.stdout.write('holding\n');
    for await (const [order] of on(orders, 'line')) {
      if (order === `write ${id}`) break;
      if (order === `freeze ${id}`) await freezeInTransaction(id, true);
      if (order === `freeze ${id} unguarded`) await freezeInTransaction(id, false);
    }
    const write = dataSource.getRepository(Invoice).update({ id }, { status: 'LATE' });
    const outcome = await write.then(
      () => 'written',
      (error: { code?: string }) => error.code,
    );
    process.stdout.write(`${id} ${outcome}\n`);
  };
  let held = 0;
  for (const [id, ttlMs] of Object.entries(invoices))
    void locks.withLock(`invoice:${id}`, { ttlMs, waitMs: 0 }, () => work(id)).catch(() => undefined); // it was taken away
}

await hang(JSON.parse(process.argv[2] ?? '') as StuckHolderOrder);
