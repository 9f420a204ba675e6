// Runs the README's service after the record of a payment is gone.
import { IdempotencyService } from 'nestjs-distributed-lock';
import { EntityManager, DataSource } from 'typeorm';

import { exportsOf } from '../../idempotency/payments/recipe-files.js';
import { boot } from '../../idempotency/payments/shop.js';

it('rejects a booked id with another amount, and still confirms the true retry', async () => {
  const { Loan, Instalment, LoansService } = await exportsOf('README.md');
  const { app, db, locks } = await boot({
    entities: [Loan, Instalment],
    seed: async () => undefined,
    providers: [
      LoansService,
      { provide: EntityManager, inject: [DataSource], useFactory: ({ manager }: DataSource) => manager },
    ],
  });
  await locks.withLock('loan:a', () => db.manager.insert(Loan, { id: 'a', paid: 0 }));
  const book = (cents: number) => app.get(LoansService).book('a', 'p', cents);
  const booked = await book(50);
  expect(await app.get(IdempotencyService).forget('instalment:a:p')).toBe('forgotten');

  await expect(book(5_000)).rejects.toMatchObject({ status: 422 });

  expect(await book(50)).toEqual(booked);
  expect(await db.manager.find(Loan)).toMatchObject([{ paid: 50 }]);
});
