import { type INestApplicationContext, Scope, type Type } from '@nestjs/common';
import { LazyModuleLoader, ModuleRef } from '@nestjs/core';
import { Idempotent, Locked } from 'nestjs-distributed-lock';

import { Opened } from '../../support/opened.js';
import { loggedApp } from './logged-app.js';

class Payments {
  @Idempotent('order:<id>')
  async pay(id: string) {
    return `paid ${id}`;
  }
}

function refundsWith(template: string) {
  class Refunds {
    @Idempotent(template)
    async refund(id: string) {
      return `refunded ${id}`;
    }
  }
  return Refunds;
}

function newSender() {
  class Sender {
    @Idempotent()
    async send() {}
  }
  return Sender;
}

type Create = <T>(app: INestApplicationContext, type: Type<T>) => Promise<T>;

describe.each<[string, Create]>([
  [
    'a lazy module',
    async (app, type) =>
      (await app.get(LazyModuleLoader).load(() => ({ module: class Lazy {}, providers: [type] }))).get(type),
  ],
  ['ModuleRef.create()', (app, type) => app.get(ModuleRef).create(type)],
])('a class of %s', (_, create) => {
  const opened = new Opened();
  const boot = () => loggedApp(opened, { store: 'memory:' }, { providers: [Payments, newSender()] });

  it.each([
    ['order:<id>', 'the same business key'],
    ['refund/:id', 'looks like a placeholder'],
  ])('with the key %s rejects each call with "%s", and no other method', async (template, text) => {
    const { app } = await boot();
    const Refunds = refundsWith(template);
    const rejected = {
      code: 'LOCK_CONFIG_INVALID',
      outcome: 'not-started',
      message: expect.stringContaining(text),
    };
    for (const refunds of [await create(app, Refunds), await create(app, Refunds)])
      await expect(refunds.refund('7')).rejects.toMatchObject(rejected);

    const other = await create(app, refundsWith('other:<id>'));
    expect([await app.get(Payments).pay('7'), await other.refund('7')]).toEqual(['paid 7', 'refunded 7']);
  });

  it('rejects a locked call whose key has missed its placeholder', async () => {
    class Invoices {
      @Locked('invoices/:id')
      async settle(_id: string) {}
    }
    const invoices = await create((await boot()).app, Invoices);
    await expect(invoices.settle('7')).rejects.toThrow("Write 'invoices/<_id>'");
  });

  it('may inherit or override a method with its key', async () => {
    class Overriding extends Payments {
      @Idempotent('order:<id>')
      override async pay(id: string) {
        return `paid ${id} late`;
      }
    }
    const { app } = await boot();
    const [inheriting, overriding] = [
      await create(app, class Inheriting extends Payments {}),
      await create(app, Overriding),
    ];
    expect([await inheriting.pay('7'), await overriding.pay('8')]).toEqual(['paid 7', 'paid 8 late']);
  });

  it('does not get the result of the provider that it extends', async () => {
    const Sender = newSender();
    const { app } = await loggedApp(opened, { store: 'memory:' }, { providers: [Sender] });
    await app.get(Sender).send();

    const sms = await create(app, class Sms extends Sender {});
    await expect(sms.send()).rejects.toMatchObject({ code: 'IDEMPOTENCY_KEY_REUSED' });
  });

  it('warns if it shares its name, and so its records, with another class', async () => {
    const { app, logged } = await boot();
    await create(app, newSender());
    expect(logged('METHOD_IN_SEVERAL_PROVIDERS')).toEqual([expect.stringContaining('Sender.send')]);
  });

  it('gets its own result with the advised key of its own', async () => {
    const { app } = await boot();
    const refunds = await create(app, refundsWith('refund:<id>'));
    expect([await app.get(Payments).pay('7'), await refunds.refund('7')]).toEqual(['paid 7', 'refunded 7']);
  });
});

describe('a class of a request-scoped factory', () => {
  const opened = new Opened();

  it('rejects a call whose key another method has', async () => {
    const Refunds = refundsWith('order:<id>');
    const providers = [Payments, { provide: Refunds, scope: Scope.REQUEST, useFactory: () => new Refunds() }];
    const { app } = await loggedApp(opened, { store: 'memory:' }, { providers });
    await expect((await app.resolve(Refunds)).refund('7')).rejects.toThrow('the same business key');
  });
});
