import { LockTesting } from 'nestjs-distributed-lock/testing';

import { exportsOf } from './recipe-files.js';
import { boot, recover, told, UNFINISHED } from './shop.js';

/** Boots the code of docs/payments/guide.md, with a provider that honours keys and declines the card `bad`. */
async function shopOfPage() {
  const { BillingService, Invoice, PaymentGateway, CardDeclined } = await exportsOf(
    'docs/payments/guide.md',
    (code) => (/@Entity|@Injectable/.test(code) ? code : ''),
  );
  const charges = new Set<string>();
  const timeouts = { left: 0 };
  async function charge({ card }: { card: string }, key: string) {
    if (card !== 'bad') charges.add(key);
    if (timeouts.left-- > 0) throw new Error('timeout');
    if (card === 'bad') throw new CardDeclined();
    return { id: key };
  }
  const { app, db, report, calls } = await boot({
    entities: [Invoice],
    seed: (seeded) => seeded.manager.insert(Invoice, { amount: 500, status: 'OPEN' }),
    lockOptions: { namespace: 'shop' },
    providers: [BillingService, { provide: PaymentGateway, useValue: { charge } }],
  });
  const pay = (requestId: string, card: string) => told(app.get(BillingService).pay(1, requestId, card));
  const invoice = () => db.manager.findOneByOrFail<{ id: number; status: string }>(Invoice, { id: 1 });
  return { pay, invoice, charges, timeouts, report, calls };
}

describe('the payment of the payment guide', () => {
  it('releases after a decline, and takes another card', async () => {
    const { pay, invoice, charges, report } = await shopOfPage();
    expect([await pay('r1', 'bad'), await pay('r2', 'visa')]).toEqual(['The card was declined', 'ok']);
    expect(await invoice()).toMatchObject({ status: 'PAID', chargeId: 'shop:payment:1:r2:charge' });
    expect([charges.size, await report()]).toEqual([1, { listed: [], logged: [] }]);
  });

  it('rejects a second try while the first is unknown, and books the first', async () => {
    const { pay, invoice, charges, timeouts } = await shopOfPage();
    timeouts.left = 1;
    expect([await pay('r1', 'visa'), await pay('r2', 'amex')]).toEqual([UNFINISHED, 'Conflict']);
    await recover();
    expect([charges.size, (await invoice()).status]).toEqual([1, 'PAID']);
  });

  it('releases in a recovery if the decline was lost', async () => {
    const { pay, invoice, timeouts, report } = await shopOfPage();
    timeouts.left = 1;
    await pay('r1', 'bad');
    await recover();
    expect([(await invoice()).status, (await report()).listed]).toEqual(['OPEN', []]);
  });

  it.each(['reserve', 'charge', 'book'])('is finished after a crash that follows %s', async (name) => {
    const { pay, invoice, charges } = await shopOfPage();
    LockTesting.interruptAfter(name);
    expect(await pay('r1', 'visa')).toBe('IDEMPOTENCY_LEASE_LOST');
    expect([await LockTesting.recover(), charges.size, (await invoice()).status]).toEqual([[], 1, 'PAID']);
  });

  it('does not charge again after its record is lost', async () => {
    const { pay, calls } = await shopOfPage();
    await pay('r1', 'visa');
    expect([await calls.forget('payment:1:r1'), await pay('r1', 'visa')]).toEqual(['forgotten', 'Conflict']);
  });
});
