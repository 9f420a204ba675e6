/*
 * Programs that a developer writes in a hurry. Each is right, is rejected, or is listed with a log line. The others are
 * named in docs/payments/steps.md.
 */
import { AsyncLocalStorage } from 'node:async_hooks';

import { BadRequestException } from '@nestjs/common';
import {
  type Attempt,
  CurrentAttempt,
  CurrentManager,
  DistributedLockModule,
  Idempotent,
} from 'nestjs-distributed-lock';
import { ManualClock } from 'nestjs-distributed-lock/testing';
import { typeormIdempotencyStore } from 'nestjs-distributed-lock/typeorm';
import type { EntityManager } from 'typeorm';

import { databases } from '../support/databases.js';
import {
  CARD,
  Declined,
  KeyedProvider,
  type ProviderError,
  RERUN,
} from './idempotency/payments/keyed-provider.js';
import {
  addRefund,
  afterTest,
  boot,
  failing,
  Invoice,
  MISTAKES,
  QUIET,
  recover,
  shop,
  UNFINISHED,
} from './idempotency/payments/shop.js';

const STUCK = { listed: ['recovering'], logged: ['RECOVERY_FAILED'] };
const isClientError = (error: unknown) => (error as ProviderError).status < 500;
const markPaid = (id: string) => (manager: EntityManager) =>
  manager.update(Invoice, { id }, { status: 'PAID' });

describe('a hurried program is right', () => {
  it('if isRefusal takes every 4xx, and a rate limit follows a timeout', async () => {
    const provider = new KeyedProvider('timeout', 429);
    const { pay, report } = await shop((id, card, attempt) =>
      attempt.step('charge', { id, card }, provider.charge, { ...RERUN, isRefusal: isClientError }),
    );
    const told = [await pay('1', 'visa'), await pay('1', 'visa'), await pay('1', 'visa')];
    expect(told).toEqual([UNFINISHED, UNFINISHED, 'ok']);
    expect(provider.charges).toHaveLength(1);
    expect(await report()).toEqual(QUIET);
  });

  it('if the recovery meets that rate limit', async () => {
    const provider = new KeyedProvider('timeout', 429);
    const { pay, invoice } = await shop(async (id, card, attempt) => {
      await attempt.step('charge', { id, card }, provider.charge, { ...RERUN, isRefusal: isClientError });
      await attempt.transaction('book', markPaid(id));
    });
    await pay('1', 'visa');
    await recover(2);
    expect(provider.charges).toHaveLength(1);
    expect(await invoice()).toMatchObject({ status: 'PAID' });
  });

  it('if the gateway wraps declines and rate limits in one class', async () => {
    class Rejected extends Error {}
    const provider = new KeyedProvider('timeout', 429);
    const charge: typeof provider.charge = (input, key) =>
      provider.charge(input, key).catch((error: Error) => {
        throw isClientError(error) ? new Rejected(error.message) : error;
      });
    const { pay } = await shop((id, card, attempt) =>
      attempt.step('charge', { id, card }, charge, { ...RERUN, isRefusal: (e) => e instanceof Rejected }),
    );
    const told = [await pay('1', 'visa'), await pay('1', 'visa'), await pay('1', 'visa')];
    expect(told).toEqual([UNFINISHED, UNFINISHED, 'ok']);
    expect(provider.charges).toHaveLength(1);
  });

  it("if a decline is Nest's 400, and its first response is lost", async () => {
    const provider = new KeyedProvider('timeout');
    const charge: typeof provider.charge = (input, key) =>
      provider.charge(input, key).catch((error: Error) => {
        throw error instanceof Declined ? new BadRequestException('declined') : error;
      });
    const isRefusal = (error: unknown) => error instanceof BadRequestException;
    const { pay, report } = await shop((id, card, attempt) =>
      attempt.step('charge', { id, card }, charge, { ...RERUN, isRefusal, isStoredRefusal: isRefusal }),
    );
    await pay('1', 'bad');
    await recover();
    expect(await pay('1', 'visa')).toBe('ok');
    expect(provider.charges).toEqual([{ id: '1', card: 'visa' }]);
    expect(await report()).toEqual(QUIET);
  });

  it('if the customer returns with another card after retentionMs', async () => {
    const [provider, clock] = [new KeyedProvider(), new ManualClock()];
    const { pay } = await shop(
      (id, card, attempt) => attempt.step('charge', { id, card }, provider.charge, CARD),
      { options: { retentionMs: 1_000 }, lockOptions: { clock } },
    );
    expect(await pay('1', 'bad')).toBe('declined');
    await clock.advance(60_000);
    expect(await pay('1', 'visa')).toBe('ok');
    expect(provider.keys).toEqual(['payment:1:charge', 'payment:1:charge#2']);
  });

  it('if the client retries often while the database is down', async () => {
    const [provider, connect] = [new KeyedProvider(), failing('too many clients', 7)];
    const { pay, invoice } = await shop(async (id, card, attempt) => {
      await attempt.step('charge', { id, card }, provider.charge, CARD);
      connect();
      await attempt.transaction('book', markPaid(id));
    });
    for (let i = 0; i < 7; i++) expect(await pay('1', 'visa')).toBe(UNFINISHED);
    await recover();
    expect(provider.charges).toHaveLength(1);
    expect(await invoice()).toMatchObject({ status: 'PAID' });
  });

  it('if the order is shipped before the recovery sends the mail', async () => {
    const [provider, smtp] = [new KeyedProvider(), failing('smtp 451')];
    const { pay, invoice, invoices, locks, report } = await shop(async (id, card, attempt) => {
      await attempt.step('charge', { id, card }, provider.charge, CARD);
      await attempt.transaction('book', markPaid(id));
      await attempt.step('mail', { id }, async () => smtp(), RERUN);
    });
    await pay('1', 'visa');
    await locks.withLock('invoice:1', () => invoices.update({ id: '1' }, { status: 'SHIPPED' }));
    await recover();
    expect(await invoice()).toMatchObject({ status: 'SHIPPED' });
    expect(await report()).toEqual(QUIET);
  });

  it('if its booking adds, and the mail fails twice', async () => {
    const [provider, smtp] = [new KeyedProvider(), failing('smtp 451', 2)];
    const { pay, invoice, report } = await shop<number>(async (id, amount, attempt) => {
      await attempt.step('refund', { id, amount }, provider.charge, RERUN);
      await attempt.transaction('book', addRefund(id, amount));
      await attempt.step('mail', { id }, async () => smtp(), RERUN);
    });
    await pay('1', 100);
    await recover(2);
    expect(await invoice()).toMatchObject({ refunded: 100 });
    expect(await report()).toEqual({ listed: [], logged: ['RECOVERY_FAILED'] });
  });

  it("if a step returns an instance of the SDK's class", async () => {
    class Charge {
      constructor(readonly id: string) {}
    }
    const [provider, connect, booked] = [
      new KeyedProvider(),
      failing('connection terminated'),
      [] as string[],
    ];
    const charge = async (input: { id: string; card: string }, key: string) =>
      new Charge((await provider.charge(input, key)).id);
    const { pay, report } = await shop(async (id, card, attempt) => {
      const result = await attempt.step('charge', { id, card }, charge, CARD);
      connect();
      booked.push(result.id);
    });
    await pay('1', 'visa');
    await recover();
    expect([provider.charges.length, booked, (await report()).listed]).toEqual([1, ['ch1'], []]);
  });

  it('if an operator calls resolveStep()', async () => {
    const [provider, booked] = [new KeyedProvider('timeout', 500), [] as string[]];
    const { pay, calls, report } = await shop(async (id, card, attempt) => {
      booked.push((await attempt.step('charge', { id, card }, provider.charge, { onUnknown: 'reject' })).id);
    });
    await pay('1', 'visa');
    await pay('2', 'visa');
    await recover();
    expect(await report()).toEqual({ listed: ['unknown-step', 'unknown-step'], logged: ['CALL_UNFINISHED'] });
    await calls.resolveStep('payment:1', 'charge', { completed: { id: 'ch1' } });
    await calls.resolveStep('payment:2', 'charge', 'no-effect');
    await recover();
    expect(booked).toEqual(['ch1']);
    expect(await pay('2', 'amex')).toBe('ok');
    expect(provider.charges).toHaveLength(2);
  });
});

describe('a hurried program is rejected', () => {
  it('if a step has no onUnknown', async () => {
    const payout = jest.fn();
    const { billing, report } = await shop((id, _, attempt) =>
      attempt.step('payout', { id }, payout, undefined as never),
    );
    await expect(billing.pay('1', '')).rejects.toThrow('onUnknown');
    expect(payout).not.toHaveBeenCalled();
    expect(await report()).toEqual(QUIET);
  });

  it('if its booking is a step inside a transaction', async () => {
    const provider = new KeyedProvider();
    const { billing, db, invoice, report } = await shop<number>(
      async (id, amount, attempt): Promise<void> => {
        await attempt.step('refund', { id, amount }, provider.charge, RERUN);
        await db.transaction((manager) =>
          attempt.step('book', { id }, async () => void (await addRefund(id, amount)(manager)), RERUN),
        );
      },
    );
    const error = await billing.pay('1', 100).catch((thrown: unknown) => thrown);
    expect(error).toHaveProperty('cause.message', expect.stringContaining('inside a transaction'));
    await recover();
    expect(await invoice()).toMatchObject({ refunded: 0 });
    expect(await report()).toEqual(STUCK);
  });

  it('if it has steps and transactional: true', async () => {
    const provider = new KeyedProvider();
    class Refunds {
      @Idempotent('refund:<id>', { transactional: true })
      async refund(
        id: string,
        @CurrentAttempt() attempt?: Attempt,
        @CurrentManager() manager?: EntityManager,
      ) {
        await attempt!.step('refund', { id }, provider.charge, RERUN);
        await manager!.query('SELECT 1');
      }
    }
    const run = async () => {
      const { app } = await boot({
        providers: [Refunds],
        lockModule: (dataSource) =>
          DistributedLockModule.forRoot({
            store: 'memory:',
            namespace: 'shop',
            idempotency: { store: typeormIdempotencyStore({ dataSource }) },
          }),
      });
      await app.get(Refunds).refund('1');
    };
    await expect(run()).rejects.toThrow('write in attempt.transaction()');
    expect(provider.keys).toEqual([]);
  });
});

describe('a hurried program is listed with a log line', () => {
  const STEP_MISSED = { listed: ['step-missed'], logged: ['CALL_UNFINISHED'] };
  const INPUT_CHANGED = { listed: ['input-changed'], logged: ['CALL_UNFINISHED'] };

  it('if a webhook books the invoice before the recovery', async () => {
    const [provider, mail] = [new KeyedProvider('timeout'), jest.fn(async () => undefined)];
    const { pay, invoice, locks, db, report } = await shop(async (id, card, attempt): Promise<void> => {
      if ((await invoice(id)).status === 'PAID' && !attempt.resumed) return;
      await attempt.step('charge', { id, card }, provider.charge, CARD);
      await attempt.transaction('book', markPaid(id));
      await attempt.step('mail', { id }, mail, RERUN);
    });
    await pay('1', 'visa');
    await locks.withLock('invoice:1', () => markPaid('1')(db.manager));
    await recover();
    expect(provider.charges).toHaveLength(1);
    expect(mail).not.toHaveBeenCalled();
    expect(await report()).toEqual(STEP_MISSED);
  });

  it('if the invoice is paid by transfer while its charge is unknown', async () => {
    const provider = new KeyedProvider('lost');
    const { pay, db, invoice, locks, report } = await shop(async (id, card, attempt): Promise<void> => {
      if ((await invoice(id)).status === 'PAID' && !attempt.resumed) return;
      await attempt.step('charge', { id, card }, provider.charge, CARD);
      await attempt.transaction('book', markPaid(id));
    });
    expect(await pay('1', 'visa')).toBe(UNFINISHED);
    await locks.withLock('invoice:1', () => markPaid('1')(db.manager));
    await recover();
    expect(provider.charges).toEqual([]);
    expect(await report()).toEqual(STEP_MISSED);
  });

  it('if a loop names its steps by index', async () => {
    const [provider, connect] = [new KeyedProvider(), failing('connection terminated')];
    const paid: string[] = [];
    const { pay, report } = await shop(async (_id, _, attempt) => {
      for (const [i, to] of ['a', 'b', 'c'].filter((seller) => !paid.includes(seller)).entries()) {
        if (to === 'b') connect();
        await attempt.step(`payout-${i}`, { to }, provider.charge, RERUN);
        paid.push(to);
      }
    });
    await pay('1', '');
    await recover();
    expect(paid).toEqual(['a']);
    expect(provider.charges).toEqual([{ to: 'a' }]);
    expect(await report()).toEqual(INPUT_CHANGED);
  });

  it('if the amount changes between two attempts', async () => {
    const [provider, connect] = [new KeyedProvider(), failing('connection terminated')];
    const { pay, invoice, invoices, locks, report } = await shop(async (id, card, attempt): Promise<void> => {
      await attempt.step('charge', { amount: (await invoice(id)).amount, card }, provider.charge, CARD);
      connect();
      await attempt.transaction('book', markPaid(id));
    });
    await pay('1', 'visa');
    await locks.withLock('invoice:1', () => invoices.update({ id: '1' }, { amount: 900 }));
    await recover();
    expect(provider.charges).toEqual([{ amount: 500, card: 'visa' }]);
    expect(await invoice()).toMatchObject({ status: 'OPEN' });
    expect(await report()).toEqual(INPUT_CHANGED);
  });

  it('if each attempt makes a new order number', async () => {
    const [provider, connect] = [new KeyedProvider(), failing('connection terminated')];
    const booked: number[] = [];
    let orders = 0;
    const { pay, report } = await shop(async (_id, card, attempt) => {
      const order = ++orders;
      await attempt.step('charge', { order, card }, provider.charge, CARD);
      connect();
      booked.push(order);
    });
    await pay('1', 'visa');
    await recover();
    expect(provider.charges).toEqual([{ order: 1, card: 'visa' }]);
    expect(booked).toEqual([]);
    expect(await report()).toEqual(INPUT_CHANGED);
  });

  it('if the provider returns a decline as a value', async () => {
    const { pay, report } = await shop(async (_id, card, attempt) => {
      const { isPaid } = await attempt.step(
        'charge',
        { card },
        async () => ({ isPaid: card !== 'bad' }),
        CARD,
      );
      if (!isPaid) throw new Declined();
    });
    expect([await pay('1', 'bad'), await pay('1', 'visa')]).toEqual([UNFINISHED, UNFINISHED]);
    await recover();
    expect(await report()).toEqual(STUCK);
  });

  it('if it falls back on a decline whose class is not registered', async () => {
    const [provider, connect] = [new KeyedProvider(), failing('connection terminated')];
    const { pay, invoice, report } = await shop(async (id, card, attempt) => {
      try {
        await attempt.step('card', { id, card }, provider.charge, CARD);
      } catch (error) {
        if (!(error instanceof Declined)) throw error;
        await attempt.step('wallet', { id, card: 'wallet' }, provider.charge, CARD);
      }
      connect();
      await attempt.transaction('book', markPaid(id));
    });
    await pay('1', 'bad');
    await recover();
    expect(provider.charges).toEqual([{ id: '1', card: 'wallet' }]);
    expect(await invoice()).toMatchObject({ status: 'OPEN' });
    // The call must stay unfinished, with the reason `refusal-final`. If it ended as refused, a retry would charge the
    // card again, although the fallback step has already charged the wallet.
    expect(await report()).toEqual({
      listed: ['refusal-final'],
      logged: ['CALL_UNFINISHED', 'REFUSAL_CLASS_UNKNOWN'],
    });
  });

  it('if its own booking fails its validation in the rerun', async () => {
    const [provider, smtp] = [new KeyedProvider(), failing('smtp 451')];
    const { pay, invoice, report } = await shop<number>(async (id, amount, attempt): Promise<void> => {
      if (amount > 500 - (await invoice(id)).refunded) throw new BadRequestException('more than was paid');
      await attempt.step('refund', { id, amount }, provider.charge, RERUN);
      await attempt.transaction('book', addRefund(id, amount));
      await attempt.step('mail', { id }, async () => smtp(), RERUN);
    });
    await pay('1', 500);
    await recover();
    expect(await pay('1', 500)).toBe(UNFINISHED);
    expect(await invoice()).toMatchObject({ refunded: 500 });
    expect(await report()).toEqual({ ...STEP_MISSED, logged: ['CALL_UNFINISHED', 'RECOVERY_FAILED'] });
  });

  it('if an operator calls forget() after a stored 500', async () => {
    const provider = new KeyedProvider(500);
    const { pay, calls, report } = await shop((id, card, attempt) =>
      attempt.step('charge', { id, card }, provider.charge, CARD),
    );
    await pay('1', 'visa');
    await calls.forget('payment:1');
    expect(await pay('1', 'visa')).toBe(UNFINISHED);
    await recover();
    expect(provider.charges).toEqual([]);
    expect(await report()).toEqual(STUCK);
  });
});

describe('the docs name the harm', () => {
  it('if a plain write that adds is followed by a step', async () => {
    const [provider, smtp] = [new KeyedProvider(), failing('smtp 451')];
    const { pay, db, invoice, report } = await shop<number>(async (id, amount, attempt): Promise<void> => {
      await attempt.step('refund', { id, amount }, provider.charge, RERUN);
      await addRefund(id, amount)(db.manager);
      await attempt.step('mail', { id }, async () => smtp(), RERUN);
    });
    await pay('1', 100);
    await recover();
    expect(await invoice()).toMatchObject({ refunded: 200 });
    expect(await report()).toEqual({ listed: [], logged: ['WRITE_BEFORE_STEP'] });
    expect(MISTAKES).toContain('A plain write is outside');
  });

  it('if a plain write sets a shipped order back to paid', async () => {
    const [provider, smtp] = [new KeyedProvider(), failing('smtp 451')];
    const { pay, db, invoice, invoices, locks, report } = await shop(
      async (id, card, attempt): Promise<void> => {
        await attempt.step('charge', { id, card }, provider.charge, CARD);
        await markPaid(id)(db.manager);
        await attempt.step('mail', { id }, async () => smtp(), RERUN);
      },
      { key: 'order:<id>' },
    );
    await pay('1', 'visa');
    await locks.withLock('invoice:1', () => invoices.update({ id: '1' }, { status: 'SHIPPED' }));
    await recover();
    expect(await invoice()).toMatchObject({ status: 'PAID' });
    expect(await report()).toEqual({ listed: [], logged: ['WRITE_BEFORE_STEP'] });
    expect(MISTAKES).toContain('A plain write is outside');
  });

  it("if the merchant's account comes from the async context", async () => {
    const [merchant, platform] = [new KeyedProvider('timeout'), new KeyedProvider()];
    const account = new AsyncLocalStorage<KeyedProvider>();
    const { pay } = await shop((id, card, attempt) =>
      attempt.step('charge', { id, card }, (account.getStore() ?? platform).charge, CARD),
    );
    await account.run(merchant, () => pay('1', 'visa'));
    await recover();
    expect([merchant.charges.length, platform.charges.length]).toEqual([1, 1]);
    expect(MISTAKES).toContain('depends on something that is not in the input');
  });

  it('if the bank only prints the key as a reference', async () => {
    const [references, respond] = [[] as string[], failing('timeout', 2)];
    const payout = async (_: unknown, key: string) => {
      references.push(key);
      respond();
    };
    const { pay } = await shop((id, _, attempt) => attempt.step('payout', { id }, payout, RERUN));
    await pay('1', '');
    await recover(2);
    expect(references).toHaveLength(3);
    expect(MISTAKES).toContain('a provider that ignores the key');
  });

  it('if a step writes in a transaction of an unknown client', async () => {
    const database = await databases.sqlite.start();
    afterTest(() => database.stop());
    const books = await database.connect();
    await books.query('CREATE TABLE books AS SELECT 0 AS refunded');
    const commit = failing('deadlock');
    const { pay, report } = await shop<number>((_id, amount, attempt) =>
      books.transaction(async (manager) => {
        const book = async () =>
          void (await manager.query('UPDATE books SET refunded = refunded + ?', [amount]));
        await attempt.step('book', { amount }, book, RERUN);
        commit();
      }),
    );
    await pay('1', 100);
    await recover();
    expect(await books.query('SELECT * FROM books')).toEqual([{ refunded: 0 }]);
    expect(await report()).toEqual(QUIET);
    expect(MISTAKES).toContain('A database write is made a step');
  });

  it('if a card number is an argument', async () => {
    const [provider, number] = [new KeyedProvider('timeout'), '4242424242424242'];
    const { pay, db } = await shop(
      (id, card, attempt) => attempt.step('charge', { id, card }, provider.charge, CARD),
      {
        lockModule: (dataSource) =>
          DistributedLockModule.forRoot({
            store: 'memory:',
            namespace: 'shop',
            idempotency: { store: typeormIdempotencyStore({ dataSource }) },
          }),
      },
    );
    const stored = async () =>
      JSON.stringify([
        await db.query('SELECT * FROM idempotency_record'),
        await db.query('SELECT * FROM idempotency_record_journal'),
      ]);
    await pay('1', number);
    expect(await stored()).toContain(number);
    expect(await pay('1', number)).toBe('ok');
    expect(await stored()).not.toContain(number);
    expect(MISTAKES).toContain('A secret is an argument');
  });

  it('if an operator calls resolve() for a step', async () => {
    const provider = new KeyedProvider('timeout');
    const { pay, calls, invoice } = await shop(async (id, card, attempt) => {
      await attempt.step('charge', { id, card }, provider.charge, { onUnknown: 'reject' });
      await attempt.transaction('book', markPaid(id));
    });
    await pay('1', 'visa');
    await calls.resolve('payment:1', { id: 'ch1' });
    await recover();
    expect(await pay('1', 'visa')).toBe('ok');
    expect(await invoice()).toMatchObject({ status: 'OPEN' });
    expect(MISTAKES).toContain('An operator calls `resolve()`');
  });
});
