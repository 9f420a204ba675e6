import { Controller, Module } from '@nestjs/common';
import { Cron } from '@nestjs/schedule';

import { LockService } from '../../locks/index.js';
import type { Fence } from '../../core/index.js';
import { Idempotent, Locked } from '../../nest/index.js';
import { DistributedLockModule } from '../../module/index.js';
import { memoryIdempotencyStore, memoryStore } from '../../stores/memory/index.js';
import { reportOn, rootModuleIn } from './audit.js';

class Billing {
  @Locked('invoice:<id>')
  async pay(id: string): Promise<string> {
    return id;
  }

  @Idempotent('payment:<id>')
  @Locked('account:<id>')
  async charge(id: string): Promise<string> {
    return id;
  }

  @Cron('0 * * * *')
  @Locked('mailer')
  async sendMails(): Promise<void> {}
}

/** Simulates a database that rejects stale writes to invoices. */
const invoices: Fence = {
  raise: async () => undefined,
  guards: ({ key }) => (key.startsWith('invoice:') ? ['Invoice'] : []),
};

const locking = () =>
  DistributedLockModule.forRoot({ store: memoryStore, idempotency: { store: memoryIdempotencyStore } });
const fencing = {
  provide: 'fence',
  inject: [LockService],
  useFactory: (locks: LockService) => locks.fences.add(invoices),
};

describe('the audit of an application', () => {
  it('says what a retry repeats after a crash, and does not call a plain transaction safe', async () => {
    class Exports {
      @Idempotent('mail:<0>')
      async mail(_id: string): Promise<void> {}

      @Idempotent('export:<0>', { onCrash: 'rerun' })
      async write(_id: string): Promise<void> {}
    }
    @Module({ imports: [locking()], providers: [Exports] })
    class App {}
    const { text } = await reportOn(App);
    expect(text).toContain('Exports.mail: its retry stops');
    expect(text).toMatch(/Exports.write: its retry runs again, and repeats .*attempt\.transaction\(\)/);
  });

  it('lists what protects each locked method', async () => {
    @Module({ imports: [locking()], providers: [Billing, fencing] })
    class Root {}
    const { text, data, isFine } = await reportOn(Root);
    expect(isFine).toBe(true);
    expect(text).toContain(
      'invoice:<id>; store default; stale writes to Invoice are rejected; not idempotent',
    );
    expect(text).toContain('account:<id>; store default; no guarded table; idempotent');
    expect(data).toMatchObject([
      { method: 'Billing.pay', keys: ['invoice:<id>'], guards: ['Invoice'], isIdempotent: false },
      { method: 'Billing.charge', keys: ['account:<id>'], guards: [], isIdempotent: true },
      { method: 'Billing.sendMails', keys: ['mailer'], rerunsTicks: false },
    ]);
  });
});

it('finds the root module among the other exports of its file', () => {
  @Controller()
  class Api {}
  @Module({ providers: [Billing] })
  class Invoices {}
  @Module({ imports: [Invoices], controllers: [Api] })
  class Root {}
  expect(rootModuleIn({ Api, Invoices, Root })).toBe(Root);
  expect(rootModuleIn({ default: { Api, Root, Invoices } })).toBe(Root);
});
