import { mkdtempSync } from 'node:fs';
import type { Server } from 'node:http';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

import { Body, Controller, Inject, Logger, Module, Post, type ModuleMetadata } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { Test } from '@nestjs/testing';
import { transformSync } from '@swc/core';
import * as library from 'nestjs-distributed-lock';
import { LockTesting, ManualClock } from 'nestjs-distributed-lock/testing';
import {
  createLockTables,
  FencedBy,
  guardDataSource,
  LockTokenColumn,
} from 'nestjs-distributed-lock/typeorm';
import request from 'supertest';
import { Column, DataSource, Entity, PrimaryColumn } from 'typeorm';

import { removeDatabaseFolder } from '../../../libs/distributed-lock/test/database-folder.js';
import { eventually } from '../../support/eventually.js';
import { describeWithServers, startRedis } from '../../support/servers/index.js';

const { DistributedLockModule, Idempotent, LockContext, Locked, LockService } = library;

/** Errors and warnings, wherever they went. */
let messages: string[];
let cleanUps: (() => unknown)[];

beforeEach(() => {
  [messages, cleanUps] = [[], []];
  // A released process warning is logged too, with its code.
  const note = (line: unknown) => {
    const message = String(line).replace(/^\[\w+\] /, '');
    if (!messages.includes(message)) messages.push(message);
  };
  jest.spyOn(Logger.prototype, 'warn').mockImplementation(note);
  jest.spyOn(process, 'emitWarning').mockImplementation(note);
});
afterEach(async () => {
  for (const cleanUp of cleanUps.reverse()) await cleanUp();
  await LockTesting.uninstall();
  jest.restoreAllMocks();
});

async function boot(metadata: ModuleMetadata, options: library.DistributedLockOptions | null = {}) {
  const imports = options ? [DistributedLockModule.forRoot({ store: 'memory:', ...options })] : [];
  @Module({ imports, ...metadata })
  class App {}
  const app = await NestFactory.create(App, { logger: false, abortOnError: false });
  cleanUps.push(() => app.close());
  return app.init();
}

/** Pays two invoices, which must not share a key. */
async function payTwo(decorator: MethodDecorator, options?: library.DistributedLockOptions) {
  class Billing {
    @decorator
    async pay(id: string) {
      return `${id} ${library.currentLease()?.key ?? `invoice:${id}`}`;
    }
  }
  const billing = (await boot({ providers: [Billing] }, options)).get(Billing);
  expect([await billing.pay('1'), await billing.pay('2')]).toEqual(['1 invoice:1', '2 invoice:2']);
}

async function payOverHttp(key: string, status = 201) {
  class Billing {
    @Locked(key)
    async pay(dto: object) {
      return dto;
    }
  }
  @Controller()
  class Payments {
    constructor(@Inject(Billing) private readonly billing: Billing) {}
    @Post() pay(@Body() body: object) {
      return this.billing.pay(body);
    }
  }
  const app = await boot({ controllers: [Payments], providers: [Billing] });
  const post = () =>
    request(app.getHttpServer() as Server)
      .post('/')
      .send({ invoiceId: '1', invoice: { id: 1 } });
  expect([(await post()).status, (await post()).status]).toEqual([status, status]);
}

class Decorated {
  @Locked('ledger') async run() {}
}
class Injecting {
  constructor(@Inject(LockContext) readonly lock: unknown) {}
}

@Entity()
@FencedBy('invoice:<id>')
class Invoice {
  @PrimaryColumn({ type: 'varchar' }) id!: string;
  @Column({ type: 'varchar' }) status!: string;
  @LockTokenColumn() lockToken!: number;
}

async function writeInvoice(key: string | undefined, mode: 'observe' | 'enforce') {
  const locks = LockTesting.install();
  const folder = mkdtempSync(join(tmpdir(), 'mistakes-'));
  cleanUps.push(() => removeDatabaseFolder(folder));
  const dataSource = new DataSource({
    type: 'better-sqlite3',
    database: join(folder, 'app.db'),
    entities: [Invoice],
    synchronize: true,
  });
  await dataSource.initialize();
  cleanUps.push(() => dataSource.destroy());
  await createLockTables(dataSource.createQueryRunner());
  const invoices = dataSource.getRepository(Invoice);
  await invoices.insert({ id: '1', status: 'OPEN', lockToken: 0 });
  guardDataSource(dataSource, locks, { mode });
  const decorator = key ? Locked(key) : () => undefined;
  class Billing {
    @decorator
    async pay(invoiceId: string) {
      await invoices.update({ id: invoiceId }, { status: 'PAID' });
    }
  }
  await new Billing().pay('1');
  expect(await invoices.findOneBy({ id: '1' })).toMatchObject({ status: 'PAID' });
}

async function payMinified(placeholder: string) {
  const source = `class Billing { @Locked('invoice:${placeholder}') async pay(invoiceId) { return invoiceId; } } made(Billing);`;
  const { code } = transformSync(source, {
    swcrc: false,
    minify: true,
    jsc: {
      target: 'es2022',
      parser: { syntax: 'typescript', decorators: true },
      transform: { legacyDecorator: true },
      minify: { mangle: true },
    },
  });
  LockTesting.install();
  let paying: unknown;
  // eslint-disable-next-line @typescript-eslint/no-implied-eval -- runs what a bundler made
  new Function('Locked', 'made', code)(Locked, (type: new () => { pay(id: string): unknown }) => {
    paying = new type().pay('1');
  });
  expect(await paying).toBe('1');
}

interface Mistake {
  /** What the programmer wrote. */
  written: string;
  /** Finds in the message what to write instead. */
  advice: RegExp;
  /** The program. It throws or warns unless all is well. */
  run(setting: string): Promise<unknown>;
}

const KEY = /[Ww]rite '(.+)'/;
const lockedBy = (written: string): Mistake => ({
  written,
  advice: KEY,
  run: async (key) => payTwo(Locked(key) as MethodDecorator),
});
const idempotentBy = (written: string): Mistake => ({
  written,
  advice: KEY,
  run: async (key) => payTwo(Idempotent(key) as MethodDecorator),
});
const withoutModule = (provider: new (...args: never[]) => unknown): Mistake => ({
  written: '',
  advice: /Add (DistributedLockModule\.forRoot)/,
  run: (module) => boot({ providers: [provider] }, module ? {} : null),
});
const seconds = (option: string, run: (ms: number) => Promise<unknown>): Mistake => ({
  written: '30',
  advice: new RegExp(`write ${option}: (\\d+)`),
  run: (ms) => run(Number(ms)),
});
const locked = Locked('invoice:<id>') as MethodDecorator;
/** So that a slow machine does not lose a short lease. */
const frozen = () => {
  const clock = new ManualClock();
  return { clock, store: library.memoryStore({ clock }) };
};

const MISTAKES: Record<string, Mistake> = {
  'a property in the wrong case': { written: 'invoice:<dto.invoiceID>', advice: KEY, run: payOverHttp },
  'an entity in place of its id': { written: 'invoice:<dto.invoice>', advice: KEY, run: payOverHttp },
  'no module, for a decorator': withoutModule(Decorated),
  'no module, for LockContext': withoutModule(Injecting),
  'no module in a test': {
    written: '',
    advice: /Call (LockTesting\.setup)/,
    run: (setup) => {
      if (setup) LockTesting.setup({ afterEach: () => undefined });
      return Test.createTestingModule({ providers: [Decorated, Injecting] }).compile();
    },
  },
  'a placeholder in braces': lockedBy('invoice:{id}'),
  'a placeholder as in a template literal': lockedBy('invoice:${id}'),
  'a placeholder as in a route': idempotentBy('payment/:id'),
  'a route parameter with another name': idempotentBy('payment/:paymentId'),
  'a placeholder with a dollar sign': lockedBy('invoice:$id'),
  'a placeholder in brackets': lockedBy('invoice:[id]'),
  'a placeholder without a marker': idempotentBy('payment:id'),
  'a lock that is spelled unlike the fence': {
    written: 'invoices:<invoiceId>',
    advice: /holds "invoices:1".* to '(.+?)'/,
    run: (key) => writeInvoice(key, 'enforce'),
  },
  'a write without a lock': {
    written: '',
    advice: /@Locked\('(.+?)'\)/,
    run: (key) => writeInvoice(key, 'enforce'),
  },
  'a write without a lock, in observing mode': {
    written: '',
    advice: /@Locked\('(.+?)'\)/,
    run: (key) => writeInvoice(key, 'observe'),
  },
  'ttlMs in seconds': seconds('ttlMs', async (ttlMs) => {
    const options = frozen();
    const lease = await (await boot({}, options)).get(LockService).acquire('ledger', { ttlMs });
    options.clock.block(100);
    try {
      lease.assertHeld();
    } catch {
      await eventually(() => expect(messages).toHaveLength(1));
    }
    await lease.release();
  }),
  'a parameter that a minifier renamed': {
    written: '<invoiceId>',
    advice: /a position such as (<0>)/,
    run: payMinified,
  },
};

/** Runs the program as written, takes the fix from its one message, and runs it again. */
async function expectFixedByAdvice(mistake: Mistake) {
  const failure = await mistake.run(mistake.written).then(
    () => undefined,
    (error: unknown) => error,
  );
  if (messages.length === 0 && library.isLockError(failure)) messages.push(failure.message);
  expect(messages).toEqual([expect.stringMatching(mistake.advice)]);
  const [message = ''] = messages.splice(0);
  expect(message.replace(/At: .*? Count/, '').split(' ').length).toBeLessThanOrEqual(50);

  await mistake.run(mistake.advice.exec(message)?.[1] ?? '');
  expect(messages).toEqual([]);
}

describeWithServers(['redis'], 'a store without its scheme', () => {
  it('is fixed by the advice of its one message', async () => {
    const redis = await startRedis();
    cleanUps.push(() => redis.stop());
    await expectFixedByAdvice({
      written: 'localhost:6379',
      advice: /Write (\S+)\.$/,
      run: (store) =>
        payTwo(locked, { store: store.replace('//localhost:6379', `//${new URL(redis.url).host}`) }),
    });
  });
});

describe("a programmer's mistake", () => {
  it.each(Object.entries(MISTAKES))('is fixed by the advice of its one message: %s', (_, mistake) =>
    expectFixedByAdvice(mistake),
  );

  it('is logged with its placeholder, once, if no property is similar', async () => {
    await payOverHttp('invoice:<dto.number>', 400);
    expect(messages).toEqual([expect.stringMatching(/<dto\.number>.*Correct the placeholder/)]);
  });

  it.each(['billing::nightly:<id>', 'report[daily]:<id>', 'price:$usd:<id>', 'id:<id>:id', 'invoice/<id>'])(
    'is not suspected in the key %s',
    async (key) => {
      class Billing {
        @Locked(key, { ttlMs: 1_000 })
        async pay(id: string) {
          return id;
        }
      }
      await boot({ providers: [Billing] });
      expect(messages).toEqual([]);
    },
  );
});
