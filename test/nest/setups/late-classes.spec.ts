import type { INestApplicationContext, Type } from '@nestjs/common';
import { LazyModuleLoader, ModuleRef } from '@nestjs/core';
import { Idempotent } from 'nestjs-distributed-lock';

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
    ['order:<id>', 'BUSINESS_KEY_SHARED'],
    ['refund/:id', 'KEY_PLACEHOLDER_MISSED'],
  ])('with the key %s warns once of %s', async (template, code) => {
    const { app, logged } = await boot();
    const Refunds = refundsWith(template);
    await create(app, Refunds);
    await create(app, Refunds);
    await create(app, refundsWith('other:<id>'));
    expect(logged(code)).toEqual([expect.stringContaining('Refunds.refund')]);
  });

  it('warns if it shares its name, and so its records, with another class', async () => {
    const { app, logged } = await boot();
    await create(app, newSender());
    expect(logged('METHOD_IN_SEVERAL_PROVIDERS')).toEqual([expect.stringContaining('Sender.send')]);
  });

  it('gets its own result with the advised key of its own', async () => {
    const { app, logged } = await boot();
    const refunds = await create(app, refundsWith('refund:<id>'));
    expect([await app.get(Payments).pay('7'), await refunds.refund('7')]).toEqual(['paid 7', 'refunded 7']);
    expect(logged('BUSINESS_KEY_SHARED')).toEqual([]);
  });
});
