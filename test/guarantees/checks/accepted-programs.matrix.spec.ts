// The checks of a setup: where they apply, what the audit shows of them, and correct programs that they must not reject.
import { Controller, Module, Param, ParseIntPipe, Post, UseGuards } from '@nestjs/common';
import type { TestingModuleBuilder } from '@nestjs/testing';
import {
  type Attempt,
  CurrentAttempt,
  IdempotencyService,
  Idempotent,
  Locked,
  lockKey,
  LockService,
  memoryIdempotencyStore,
  memoryStore,
} from 'nestjs-distributed-lock';
import { LockTesting } from 'nestjs-distributed-lock/testing';
import { DistributedLockTypeOrmModule, type GuardOptions } from 'nestjs-distributed-lock/typeorm';
import request from 'supertest';

import { reportOn } from '../../../libs/distributed-lock/src/operations/cli/audit.js';
import { describeOnDatabases, type TestDatabase } from '../../support/databases.js';
import { Applications } from './application.js';

const apps = new Applications();
const unsafeKey = () => lockKey('event:<id>')({ id: 2 ** 53 });
const nothing = () => undefined;

beforeEach(() => void jest.spyOn(process, 'emitWarning').mockImplementation());
afterEach(async () => {
  await apps.close();
  apps.logged.length = 0;
  await LockTesting.uninstall();
  jest.restoreAllMocks();
});

describe('the checks', () => {
  it('need a store in tests too', async () => {
    await expect(apps.boot({ imports: [apps.root({ store: undefined })] })).rejects.toThrow(
      "write store: 'memory:'",
    );
  });

  it('work without Nest', async () => {
    const locks = new LockService({ stores: { default: memoryStore() } });
    const services = [{ locks }, {}].map(
      (options) => new IdempotencyService({ store: memoryIdempotencyStore(), ...options }),
    );
    const calls = [
      locks.withLock(unsafeKey(), nothing),
      ...services.map((one) => one.runOnce(unsafeKey(), {}, nothing)),
    ];

    expect(await Promise.allSettled(calls)).toMatchObject(
      Array(3).fill({ reason: { code: 'LOCK_KEY_INVALID', outcome: 'not-started' } }),
    );
    expect(() => new LockService({ stores: { default: memoryStore({ clok: 1 } as object) } })).toThrow(
      '"clok" is unknown',
    );
  });

  it('apply to LockTesting', async () => {
    const app = await apps.boot({ imports: [LockTesting.module()] });
    for (const locks of [app.get(LockService), LockTesting.install()])
      await expect(locks.withLock(unsafeKey(), nothing)).rejects.toThrow('Number.MAX_SAFE_INTEGER');
  });

  it('accept keys that only look shared, and routes that need no caller', async () => {
    class Payments {
      @Idempotent('payment:<id>')
      async pay(id: string) {
        return id;
      }

      @Idempotent('payment:<id>', { name: 'refund' })
      async refund(id: string) {
        return id;
      }

      @Idempotent('payment:<id>:mail')
      async mail(id: string) {
        return id;
      }
    }
    class CardPayments extends Payments {
      @Idempotent('payment:<id>')
      override async pay(id: string) {
        return id;
      }
    }
    @Controller()
    class Routes {
      @Post('open')
      @Idempotent({ caller: 'anybody' })
      async open() {}

      @Post(':id')
      @Idempotent('order:<id>')
      async order(@Param('id') id: string) {
        return id;
      }
    }
    await apps.boot({ imports: [apps.root()], providers: [CardPayments], controllers: [Routes] });
    expect(apps.logged).toEqual([]);
  });
});

describe('the audit', () => {
  function application() {
    @Controller()
    class Orders {
      @Post()
      @Idempotent()
      async create() {}

      @Idempotent('payout:<id>')
      async pay(id: string) {
        return id;
      }

      @Idempotent('payout:<id>')
      async refund(id: string) {
        return id;
      }

      @Idempotent('mail/:id')
      async mail(id: string) {
        return id;
      }
    }
    @Module({ imports: [apps.root()], controllers: [Orders] })
    class Root {}
    return Root;
  }
  const failuresIn = (text: string) => text.split('\n').filter((line) => line.startsWith('The boot fails: '));
  const naming = (...texts: string[]) =>
    expect.arrayContaining(texts.map((text) => expect.stringContaining(text)));

  it('fails for an application that would not boot, and lists each mistake', async () => {
    const { text, isFine } = await reportOn(application());

    expect(failuresIn(text)).toEqual(
      naming('have the same business key', 'Nothing names the caller', 'looks like a placeholder'),
    );
    expect(failuresIn(text)).toHaveLength(3);
    expect(isFine).toBe(false);
  });

  it('shows a warning of the boot, and still passes', async () => {
    class Refunds {
      @Idempotent('refund:<id>')
      async refund(id: string, @CurrentAttempt() _attempt?: Attempt) {
        return id;
      }
    }
    const store = Object.assign(memoryIdempotencyStore(), { kind: 'redis', mayLoseRecords: true });
    @Module({
      imports: [apps.root({ namespace: 'shop', store: memoryStore(), idempotency: { store } })],
      providers: [Refunds],
    })
    class Root {}
    const { text, isFine } = await reportOn(Root);

    expect(text).toMatch(/^- \[STEPS_STORE_VOLATILE\]/m);
    expect([failuresIn(text), isFine]).toEqual([[], true]);
  });

  it('lists the mistakes of methods with steps', async () => {
    jest.replaceProperty(process, 'env', { ...process.env, NODE_ENV: 'production' });
    class Refunds {
      @Idempotent('refund:<id>', { recover: true })
      async refund(id: string, receipt: Promise<string>, @CurrentAttempt() _attempt?: Attempt) {
        return [id, await receipt];
      }
    }
    const inMemory = { store: memoryStore(), idempotency: { store: memoryIdempotencyStore() } };
    @Module({ imports: [apps.root(inMemory)], providers: [Refunds] })
    class Root {}

    expect(failuresIn((await reportOn(Root)).text)).toEqual(
      naming('which recover cannot store', 'has steps and no namespace', '[STEPS_STORE_VOLATILE]'),
    );
  });
});

describe('LockTesting in place of the lock service', () => {
  @Controller('orders')
  class Orders {
    created = 0;
    @Post()
    @Idempotent()
    async create() {
      return { order: (this.created += 1) };
    }
  }
  const idempotency = { caller: ({ headers }: { headers: Record<string, string> }) => headers['x-user'] };
  const replacedBy = (locks: LockService) => (builder: TestingModuleBuilder) =>
    builder.overrideProvider(LockService).useValue(locks);

  it.each([
    [
      'inherits the caller of the module',
      () => apps.root({ idempotency }),
      () => replacedBy(LockTesting.install()),
    ],
    [
      'takes a caller without a store',
      () => apps.root(),
      () => replacedBy(LockTesting.install({ idempotency })),
    ],
    ['takes it in its module too', () => LockTesting.module({ idempotency }), () => undefined],
  ])('%s', async (_, root, change) => {
    const app = await apps.boot({ imports: [root()], controllers: [Orders] }, change());
    const orders: unknown[] = [];
    for (const user of ['ann', 'bob', 'ann']) {
      const headers = { 'Idempotency-Key': 'k1', 'X-User': user };
      orders.push((await request(app.getHttpServer()).post('/orders').set(headers)).body.order);
    }
    expect(orders).toEqual([1, 2, 1]);
  });
});

describeOnDatabases(['sqlite', 'postgres', 'mariadb'], 'with the guard', (start) => {
  let database: TestDatabase;
  beforeAll(async () => void (database = await start()));
  afterAll(() => database.stop());

  async function bank(guard: GuardOptions = {}, change?: Parameters<Applications['boot']>[1]) {
    const { Data, accounts } = await apps.accounts(database);
    const ownsAccount = { canActivate: async () => (await accounts.findOneBy({ id: 42 })) !== null };
    @Controller()
    class Bank {
      @Post('withdraw/:id')
      @UseGuards(ownsAccount)
      @Locked('account:<id>')
      async withdraw(@Param('id', ParseIntPipe) id: number) {
        const account = await accounts.findOneByOrFail({ id });
        await accounts.save({ ...account, balance: account.balance - 10 });
      }

      @Post('webhook')
      async webhook() {
        const { id } = await accounts.findOneByOrFail({ state: 'OPEN' });
        await this.withdraw(id);
      }
    }
    const imports = [Data, apps.root(), DistributedLockTypeOrmModule.forRoot(guard)];
    const app = await apps.boot({ imports, controllers: [Bank] }, change);
    const locks = app.get(LockService);
    async function saveOldRow() {
      const account = await accounts.findOneByOrFail({ id: 42 });
      await locks.withLock('account:42', () => accounts.increment({ id: 42 }, 'balance', 1));
      await locks.withLock('account:42', () => accounts.save(Object.assign(account, { balance: 0 })));
    }
    return { app, accounts, locks, saveOldRow };
  }

  it.each(['/withdraw/42', '/webhook'])('%s loads a row, and reads it again under the lock', async (path) => {
    const { app, accounts } = await bank();
    await app.listen(0, '127.0.0.1');
    await Promise.all([1, 2, 3].map(() => request(app.getHttpServer()).post(path).expect(201)));

    expect(await accounts.findOneBy({ id: 42 })).toMatchObject({ balance: 70 });
    expect(apps.logged).toEqual([]);
  });

  it('a write after a new read may set a value back to that of an earlier read', async () => {
    const { accounts, locks } = await bank();
    await accounts.findOneByOrFail({ id: 42 });
    await locks.withLock('account:42', () => accounts.update({ id: 42 }, { state: () => "'FROZEN'" }));
    await locks.withLock('account:42', async () => {
      const { balance } = await accounts.findOneByOrFail({ id: 42 });
      await accounts.update({ id: 42 }, { state: 'OPEN', balance: balance - 10 });
    });

    expect(await accounts.findOneBy({ id: 42 })).toMatchObject({ state: 'OPEN', balance: 90 });
  });

  it.each(['account:0', 'account:-7', 'account:all', 'account:42:lines', 'report:042'])(
    '%s is a valid key',
    async (key) => {
      expect(await (await bank()).locks.withLock(key, () => 'ran')).toBe('ran');
    },
  );

  it('an explicit option of the guard wins', async () => {
    const { accounts, saveOldRow } = await bank({ readBeforeLock: 'warn' });
    await saveOldRow();
    expect(await accounts.findOneBy({ id: 42 })).toMatchObject({ balance: 0 });
  });

  it('observing mode rejects nothing', async () => {
    const { locks, saveOldRow } = await bank({ mode: 'observe' });
    await saveOldRow();
    await locks.withLock('account:042', nothing);
    expect(apps.logged).toEqual([
      expect.stringContaining('[READ_BEFORE_LOCK]'),
      expect.stringContaining('[KEY_REWRITTEN]'),
    ]);
  });

  it('the guard keeps its rules if a test replaces the lock service', async () => {
    const { saveOldRow } = await bank({}, (builder) =>
      builder.overrideProvider(LockService).useValue(LockTesting.install()),
    );
    await expect(saveOldRow()).rejects.toMatchObject({ code: 'UNFENCED_WRITE' });
  });
});
