// Follows "An edit form" in docs/fencing/typeorm.md, and the README's `correct()`.
import { DataSource, EntityManager } from 'typeorm';

import { describeOnDatabases } from '../../support/databases.js';
import { exportsOf } from '../idempotency/payments/recipe-files.js';
import { boot } from '../idempotency/payments/shop.js';

const MANAGER = {
  provide: EntityManager,
  inject: [DataSource],
  useFactory: ({ manager }: DataSource) => manager,
};

describeOnDatabases(['sqlite', 'postgres'], 'The edit form', (_, kind) => {
  async function openForm() {
    const { Wallet, WalletForm } = await exportsOf('docs/fencing/typeorm.md');
    const { app, db, locks, lines } = await boot({
      kind,
      entities: [Wallet],
      seed: ({ manager }) => manager.insert(Wallet, { id: 1, balance: 100 }),
      controllers: [WalletForm],
      providers: [MANAGER],
    });
    await app.listen(0, '127.0.0.1');
    const url = `${await app.getUrl()}/wallets/1`;
    return {
      lines,
      read: async () => (await (await fetch(url)).json()) as { balance: number; version: number },
      async submit(form: { balance: number; version?: number | string }) {
        const headers = { 'Content-Type': 'application/json' };
        return (await fetch(url, { method: 'PUT', headers, body: JSON.stringify(form) })).status;
      },
      payments: {
        'save()': () =>
          locks.withLock('wallet:1', async () => {
            const wallet = await db.manager.findOneByOrFail<{ id: number; balance: number }>(Wallet, {
              id: 1,
            });
            wallet.balance += 5;
            await db.manager.save(wallet);
          }),
        'increment()': () =>
          locks.withLock('wallet:1', () => db.manager.increment(Wallet, { id: 1 }, 'balance', 5)),
      },
    };
  }

  it('saves an edit, although somebody else has opened the form since', async () => {
    const { read, submit, lines } = await openForm();
    const { version } = await read();
    await read();

    expect(await submit({ balance: 200, version })).toBe(200);
    expect([await read(), lines]).toEqual([{ id: 1, balance: 200, version: version + 1 }, []]);
  });

  it('confirms only one of the editors who submit together', async () => {
    const { read, submit } = await openForm();
    const { version } = await read();
    const balances = [200, 300, 400];

    const statuses = await Promise.all(balances.map((balance) => submit({ balance, version })));

    expect([...statuses].sort()).toEqual([200, 409, 409]);
    expect(await read()).toMatchObject({ balance: balances[statuses.indexOf(200)] });
  });

  it('rejects a second submit', async () => {
    const { read, submit } = await openForm();
    const { version } = await read();

    expect([await submit({ balance: 200, version }), await submit({ balance: 300, version })]).toEqual([
      200, 409,
    ]);
    expect(await read()).toMatchObject({ balance: 200 });
  });

  it.each(['save()', 'increment()'] as const)(
    'keeps a payment that %s has booked since the read',
    async (write) => {
      const { read, submit, payments } = await openForm();
      const { version } = await read();
      await payments[write]();

      expect(await submit({ balance: 200, version })).toBe(409);
      expect(await read()).toMatchObject({ balance: 105 });
    },
  );

  it('rejects a missing or malformed version', async () => {
    const { read, submit } = await openForm();

    expect([await submit({ balance: 200 }), await submit({ balance: 200, version: '1x' })]).toEqual([
      400, 400,
    ]);
    expect(await read()).toMatchObject({ balance: 100 });
  });
});
