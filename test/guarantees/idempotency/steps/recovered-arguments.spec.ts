import { Injectable } from '@nestjs/common';
import { Expose, plainToInstance, Type } from 'class-transformer';
import { Decimal } from 'decimal.js';
import { type Attempt, CurrentAttempt, Idempotent, type IdempotentOptions } from 'nestjs-distributed-lock';
import { Observable } from 'rxjs';

import { codes, deployment, logged, SWEEP_MS, UNFINISHED } from './deployment.js';
import { failing, told } from './provider.js';

/** Builds an application. Each call declares new classes, to simulate a separate process. */
function application(options: IdempotentOptions = {}) {
  class Line {
    cents = 0;
    quantity = 1;
    get total() {
      return this.cents * this.quantity;
    }
  }
  class Address {
    city!: string;
  }
  class Card {
    kind = 'card';
  }
  class Wallet {
    kind = 'wallet';
  }
  const subTypes = [
    { name: 'card', value: Card },
    { name: 'wallet', value: Wallet },
  ];
  class Order {
    @Type(() => Line) lines!: Line[];
    @Expose() address?: Address;
    @Type(() => Object, { discriminator: { property: 'kind', subTypes } }) payment?: Card | Wallet;
    @Type(() => Order) replaces?: Order;
    note?: unknown;
    total() {
      return this.lines.reduce((sum, line) => sum + line.total, 0);
    }
  }
  const received: unknown[] = [];
  const state = { book: failing() };
  @Injectable()
  class Checkout {
    @Idempotent('order:<id>', { recover: true, ...options })
    async pay(id: string, order: Order, @CurrentAttempt() attempt?: Attempt) {
      await attempt!.step('charge', { id, order }, () => 'charged', { onUnknown: 'reject' });
      state.book();
      received.push(order);
    }
  }
  return { Line, Address, Wallet, Order, Checkout, received, state };
}
type Application = ReturnType<typeof application>;

/** Makes a payment fail in one application, and lets a second application recover it. */
async function recovered(orderIn: (classes: Application) => unknown) {
  const { start, clock } = deployment();
  const [first, second] = [application(), application()];
  const { app, calls } = await start([first.Checkout]);
  calls.sweeps.stop();
  expect(await told(app.get(first.Checkout).pay('1', orderIn(first) as never))).toBe(UNFINISHED);
  second.state.book = () => undefined;
  await start([second.Checkout]);
  await clock.advance(SWEEP_MS);
  expect([await calls.unfinished(), codes()]).toEqual([[], []]);
  return { ...second, order: second.received[0] as InstanceType<Application['Order']> };
}

describe('a DTO as an argument of a method with recover', () => {
  const orderOf = ({ Order, Address }: Application) =>
    Object.assign(
      plainToInstance(Order, {
        lines: [{ cents: 300, quantity: 2 }, { cents: 50 }],
        payment: { kind: 'wallet' },
        replaces: { lines: [{ cents: 7 }] },
      }),
      { address: Object.assign(new Address(), { city: 'Oslo' }) },
    );

  it('has its class in the recovery, and so have the DTOs that it declares', async () => {
    const second = await recovered(orderOf);
    expect(second.order).toStrictEqual(orderOf(second));
    expect([second.order.total(), second.order.replaces?.total()]).toEqual([650, 7]);
    expect(second.order.payment).toBeInstanceOf(second.Wallet);
  });

  it('stays a plain object if the caller has passed one', async () => {
    expect((await recovered(() => ({ lines: [{ cents: 1 }] }))).order).toStrictEqual({
      lines: [{ cents: 1 }],
    });
  });

  it('comes back as a plain object if no type names its class, and it has only properties', async () => {
    class Note {
      writtenAt = new Date(5);
      fee = new Decimal('0.10');
    }
    const { order } = await recovered(({ Order }) => Object.assign(new Order(), { note: [new Note()] }));
    expect(order.note).toStrictEqual([{ ...new Note() }]);
  });

  it('is rejected before anything runs if no type names its class, and it has methods', async () => {
    const { Checkout, Order } = application();
    const { app, sent } = await deployment().start([Checkout]);
    class Note {
      words = ['a'];
      text() {
        return this.words.join(' ');
      }
    }
    await expect(
      app.get(Checkout).pay('1', Object.assign(new Order(), { note: new Note() })),
    ).rejects.toThrow(/"1.note" is a Note.*classes: { Note: { type: Note } }/);
    expect(sent).not.toContain('claim');
  });
});

describe('arguments that are too large', () => {
  it('are rejected before they are read to their end', async () => {
    const { Checkout } = application();
    const { app } = await deployment().start([Checkout]);
    let reads = 0;
    const lines = Array.from({ length: 1_000 }, () => ({
      get text() {
        reads += 1;
        return 'x'.repeat(10_000);
      },
    }));
    await expect(app.get(Checkout).pay('1', { lines } as never)).rejects.toThrow('more than 65536');
    expect(reads).toBe(7);
  });
});

describe('a parameter whose type cannot be stored', () => {
  class Money {
    readonly #cents: number;
    constructor(cents: number) {
      this.#cents = cents;
    }
    get cents() {
      return this.#cents;
    }
  }
  function serviceWith(type: unknown, options: IdempotentOptions = {}) {
    class Refunds {
      @Idempotent('refund:<id>', { recover: true, ...options })
      async refund(id: string, extra: unknown, @CurrentAttempt() _attempt?: Attempt) {
        return [id, extra];
      }
    }
    Reflect.defineMetadata('design:paramtypes', [String, type, Function], Refunds.prototype, 'refund');
    return Refunds;
  }

  it.each([Function, Symbol, Promise, Observable, Money, URL])('fails the boot: %p', (type) =>
    expect(deployment().start([serviceWith(type)])).rejects.toThrow(
      new RegExp(`extra of Refunds.refund is a ${type.name}, which recover cannot store`),
    ),
  );

  const registered = {
    Money: { type: Money, store: ({ cents }) => cents, revive: (cents) => new Money(cents) },
  };
  it.each<[unknown, IdempotentOptions?]>([
    ...[undefined, Object, Array, String, BigInt, Date, Map, Buffer, Decimal].map((type) => [type, {}]),
    [Money, { classes: registered }],
    [Function, { recover: false }],
  ])('is not seen in %p with %j', async (type, options) => {
    await deployment().start([serviceWith(type, options)]);
    expect(logged.join()).not.toContain('cannot store');
  });
});
