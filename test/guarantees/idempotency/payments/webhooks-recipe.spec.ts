/* Runs the code of docs/idempotency/webhooks.md. */
import { exportsOf } from './recipe-files.js';
import { boot, QUIET } from './shop.js';

it('credits a payment once for two events, also if a first one came before its account', async () => {
  const { Account, Deposit, Deposits } = await exportsOf('docs/idempotency/webhooks.md');
  const { app, db, locks, report } = await boot({
    entities: [Account, Deposit],
    seed: async () => undefined,
    providers: [Deposits],
  });
  const credit = (paymentId: string) => app.get(Deposits).credit('a', paymentId, 500);
  await expect(credit('pi_1')).rejects.toThrow('Could not find');
  await locks.withLock('account:a', () => db.manager.insert(Account, { id: 'a', cents: 0 }));
  await Promise.all([credit('pi_1'), credit('pi_1'), credit('pi_2')]);
  await expect(app.get(Deposits).credit('a', 'pi_1', 5_000)).rejects.toMatchObject({ status: 422 });
  await expect(app.get(Deposits).credit('b', 'pi_1', 500)).rejects.toMatchObject({ status: 422 });
  expect(await db.manager.find(Account)).toMatchObject([{ cents: 1_000 }]);
  expect(await report()).toEqual(QUIET);
});
