import { Controller, Get, Module, Param, Post } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { Cron } from '@nestjs/schedule';

import { LockService } from '../../locks/index.js';
import type { Fence, Lease } from '../../core/index.js';
import { CurrentLease, IdempotencyKey, Idempotent, Locked } from '../../nest/index.js';
import { DistributedLockModule } from '../../module/index.js';
import type { LockAudit } from '../../checks/index.js';
import { memoryIdempotencyStore, memoryStore } from '../../stores/memory/index.js';
import { reportOn, rootModuleIn } from './audit.js';

const keep = async (row: unknown): Promise<unknown> => row;
const rows = { save: keep, softRemove: keep, restore: keep, recover: keep };

class Careful {
  @Locked('invoice:<id>')
  async pay(id: string): Promise<unknown> {
    return rows.save({ id });
  }

  @Idempotent('payment:<id>')
  @Locked('account:<id>')
  async charge(id: string, @IdempotencyKey() key?: string, @CurrentLease() lease?: Lease): Promise<unknown> {
    const signal = AbortSignal.any([(lease as Lease).signal, AbortSignal.timeout(10_000)]);
    await fetch('https://bank.example', { signal, headers: { key: String(key) } });
    return rows.save({ id });
  }

  @Locked('report')
  async write(): Promise<void> {}

  @Cron('0 * * * *')
  @Locked('mailer')
  async sendMails(): Promise<unknown> {
    return rows.save({ id: 1 });
  }
}

class Careless {
  @Locked('invoices')
  async payOne(id: string): Promise<string> {
    return id;
  }

  @Locked('export:<id>')
  async send(id: string): Promise<void> {
    await fetch(`https://archive.example/${id}`);
  }

  @Locked('order:<id>')
  async save(id: string): Promise<unknown> {
    return rows.save({ id });
  }
}

/** Late writes, too, although they only change when a row was deleted. */
class Bin {
  @Locked('order:<id>')
  async throwAway(id: string): Promise<unknown> {
    return rows.softRemove({ id });
  }

  @Locked('order:<id>')
  async takeBack(id: string): Promise<unknown> {
    return rows.restore({ id });
  }

  @Locked('order:<id>')
  async takeAllBack(id: string): Promise<unknown> {
    return rows.recover([{ id }]);
  }
}

@Controller('orders')
class Orders {
  @Post(':id/pay')
  @Locked('order:<id>')
  async pay(@Param('id') id: string): Promise<string> {
    return id;
  }

  @Get(':id')
  @Locked('order:<id>')
  async read(@Param('id') id: string): Promise<string> {
    return id;
  }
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

  it('does not warn about correct methods', async () => {
    @Module({ imports: [locking()], providers: [Careful, fencing] })
    class Root {}
    const { text, data, isFine } = await reportOn(Root);
    expect([isFine, text]).toEqual([true, expect.stringContaining('Nothing to warn of.')]);
    expect(data).toMatchObject([
      {
        method: 'Careful.pay',
        keys: ['invoice:<id>'],
        guards: ['Invoice'],
        isIdempotent: false,
        warnings: [],
      },
      { method: 'Careful.charge', keys: ['account:<id>'], guards: [], isIdempotent: true, warnings: [] },
      { method: 'Careful.write', keys: ['report'], warnings: [] },
      { method: 'Careful.sendMails', keys: ['mailer'], warnings: [] },
    ]);
  });

  it('finds each mistake, names the method, and says what to write', async () => {
    @Module({ imports: [locking()], controllers: [Orders], providers: [Careless] })
    class Root {}
    const { text, isFine } = await reportOn(Root);
    expect(isFine).toBe(false);
    const warnings = text.split('\n').filter((line) => line.startsWith('- '));
    expect(warnings.sort()).toEqual([
      expect.stringMatching(/^- Careless\.payOne: all calls wait .*'invoices:<id>'/),
      expect.stringMatching(/^- Careless\.save: it writes.*@FencedBy\('order:<column>'\)/),
      expect.stringMatching(/^- Careless\.send: it calls fetch.*AbortSignal\.timeout/),
      expect.stringMatching(/^- Orders\.pay: .*@Idempotent\(\)/),
    ]);
  });

  it('sees that rows are thrown away and taken back', async () => {
    @Module({ imports: [locking()], providers: [Bin] })
    class Root {}
    const { data } = await reportOn(Root);
    const warned = (data as LockAudit['audit']).filter(({ warnings }) => /it writes/.test(warnings.join()));
    expect(warned.map(({ method }) => method)).toEqual(['Bin.throwAway', 'Bin.takeBack', 'Bin.takeAllBack']);
  });

  it('is in the log of an application that starts while you develop', async () => {
    @Module({ imports: [locking()], controllers: [Orders], providers: [Careless, fencing] })
    class Root {}
    const warned: string[] = [];
    const logger = { log: () => 0, error: () => 0, warn: (message: string) => void warned.push(message) };
    const environment = process.env['NODE_ENV'];
    for (const [name, warnings] of [
      [
        'development',
        [
          '[FETCH_WITHOUT_TIMEOUT] Careless.send',
          '[LOCKED_ROUTE_NOT_IDEMPOTENT] Orders.pay',
          '[METHOD_UNFENCED] Careless.save',
          '[ONE_LOCK_FOR_ALL] Careless.payOne',
        ],
      ],
      ['production', []],
    ] as const) {
      process.env['NODE_ENV'] = name;
      const app = await NestFactory.createApplicationContext(Root, { logger });
      await app.close();
      expect(
        warned
          .splice(0)
          .flatMap((message) => /^\[\w+\] \w+\.\w+/.exec(message) ?? [])
          .sort(),
      ).toEqual(warnings);
    }
    process.env['NODE_ENV'] = environment;
  });
});

it('finds the root module among the other exports of its file', () => {
  @Controller()
  class Api {}
  @Module({ providers: [Careful] })
  class Billing {}
  @Module({ imports: [Billing], controllers: [Api] })
  class Root {}
  expect(rootModuleIn({ Api, Billing, Root })).toBe(Root);
  expect(rootModuleIn({ default: { Api, Root, Billing } })).toBe(Root);
});
