// Each mistake is rejected before its effect, and ends with the advice of its message.
import { Controller, type INestApplication, Post } from '@nestjs/common';
import { ClsPluginTransactional, NoOpTransactionalAdapter, TransactionHost } from '@nestjs-cls/transactional';
import { ClsModule } from 'nestjs-cls';
import { IdempotencyService, Idempotent, Locked, lockKey, LockService } from 'nestjs-distributed-lock';
import { LockDashboardModule } from 'nestjs-distributed-lock/dashboard';
import { FencedDatabase, pgAdapter } from 'nestjs-distributed-lock/orm';
import { DistributedLockTypeOrmModule } from 'nestjs-distributed-lock/typeorm';
import { Pool } from 'pg';

import { describeOnDatabases, type TestDatabase } from '../../support/databases.js';
import { elsewhere } from '../../support/owners.js';
import { Account, Applications } from './application.js';

interface Scene {
  readonly apps: Applications;
  readonly database: TestDatabase;
  /** Whether the program follows the advice. */
  readonly isFixed: boolean;
  /** What the mistake must not reach. */
  readonly effect: () => void;
}

interface Mistake {
  readonly error: string;
  readonly advice: RegExp;
  run(scene: Scene): Promise<unknown>;
}

const AT_BOOT = 'LOCK_CONFIG_INVALID';
const ROUNDED = JSON.parse('9007199254740993');

function unknownOption(
  metadata: (scene: Scene, name: string) => Promise<object> | object,
  [wrong, right]: [string, string],
): Mistake {
  return {
    error: AT_BOOT,
    advice: new RegExp(`Did you mean "${right}"`),
    run: async (scene) =>
      scene.apps.boot(await metadata(scene, scene.isFixed ? right : wrong)).then(scene.effect),
  };
}

function otherSpelling(id: string, keyOf: (id: string | number) => string): Mistake {
  return {
    error: 'LOCK_KEY_INVALID',
    advice: /Parse the id/,
    async run({ apps, database, isFixed, effect }) {
      const { Data } = await apps.accounts(database);
      const app = await apps.boot({ imports: [Data, apps.root(), DistributedLockTypeOrmModule.forRoot()] });
      await app.get(LockService).withLock(keyOf(isFixed ? Number(id) : id), effect);
    },
  };
}
const fromTemplate = (id: string | number) => lockKey('account:<id>')({ id });

function unsafeNumber(decorator: (key: string) => unknown): Mistake {
  return {
    error: 'LOCK_KEY_INVALID',
    advice: /as a string or a bigint/,
    async run({ apps, isFixed, effect }) {
      const Decorated = decorator as (key: string) => MethodDecorator;
      class Webhooks {
        @Decorated('event:<id>')
        async credit(id: number | string) {
          effect();
          return id;
        }
      }
      const app = await apps.boot({ imports: [apps.root()], providers: [Webhooks] });
      await app.get(Webhooks).credit(isFixed ? String(ROUNDED) : ROUNDED);
    },
  };
}

function inUntrackedTransaction(
  call: (app: INestApplication, work: () => unknown) => Promise<unknown>,
): Mistake {
  return {
    error: 'LOCK_INSIDE_TRANSACTION',
    advice: /begin the transaction inside @Locked and @Idempotent/,
    async run({ apps, isFixed, effect }) {
      const adapter = new NoOpTransactionalAdapter({ tx: {}, disableWarning: true });
      const cls = ClsModule.forRoot({ plugins: [new ClsPluginTransactional({ adapter })] });
      const app = await apps.boot({ imports: [apps.root(), cls] });
      const host = app.get(TransactionHost);
      await (isFixed
        ? call(app, () => host.withTransaction(async () => effect()))
        : host.withTransaction(() => call(app, effect)));
    },
  };
}

const isolationFor = (isFixed: boolean) => (isFixed ? 'READ COMMITTED' : 'REPEATABLE READ');

const MISTAKES: Record<string, Mistake> = {
  'a lock is taken in a transaction that no guard tracks': inUntrackedTransaction((app, work) =>
    app.get(LockService).withLock('account:42', work),
  ),
  'several locks are taken in a transaction that no guard tracks': inUntrackedTransaction((app, work) =>
    app.get(LockService).withLock(['account:1', 'account:2'], work),
  ),
  'an idempotent call runs in a transaction that no guard tracks': inUntrackedTransaction((app, work) =>
    app.get(IdempotencyService).runOnce('credit:1', {}, async () => work()),
  ),
  'a TypeORM transaction writes an unfenced table with a snapshot that is older than the lock': {
    error: 'LOCK_INSIDE_TRANSACTION',
    advice: /Begin the transaction with READ COMMITTED/,
    async run({ apps, database, isFixed, effect }) {
      const { Data, dataSource } = await apps.accounts(database);
      await dataSource.query('CREATE TABLE stock AS SELECT 5 AS count');
      const app = await apps.boot({ imports: [Data, apps.root(), DistributedLockTypeOrmModule.forRoot()] });
      await dataSource.transaction(isolationFor(isFixed), async (manager) => {
        await manager.query('SELECT count FROM stock');
        await app.get(LockService).withLock('stock', () => manager.query('UPDATE stock SET count = 4'));
      });
      effect();
    },
  },
  'a FencedDatabase writes under an unfenced lock with a snapshot that is older than it': {
    error: 'LOCK_INSIDE_TRANSACTION',
    advice: /Begin the transaction with READ COMMITTED/,
    async run({ apps, database, isFixed, effect }) {
      await apps.accounts(database);
      const locks = (await apps.boot({ imports: [apps.root()] })).get(LockService);
      const pool = new Pool({ connectionString: database.place });
      const db = new FencedDatabase({
        adapter: pgAdapter(pool),
        database: pool,
        keys: ['invoice:<id>'],
        unguardedKeys: ['invoice:<id>'],
        locks,
      });
      apps.later(() => db.close().then(() => pool.end()));
      await db.transaction(
        async (tx) => {
          await tx.query('SELECT balance FROM account');
          await locks.withLock('account:42', () => tx.query('UPDATE account SET balance = 90'));
        },
        { requireLock: false, isolation: isolationFor(isFixed) },
      );
      effect();
    },
  },
  'a key has the placeholder syntax of a route': {
    error: AT_BOOT,
    advice: /Write 'payout\/<id>'/,
    run({ apps, isFixed, effect }) {
      class Payouts {
        @Idempotent(isFixed ? 'payout/<id>' : 'payout/:id')
        async pay(id: string) {
          return id;
        }
      }
      return apps.boot({ imports: [apps.root()], providers: [Payouts] }).then(effect);
    },
  },
  'a call resumes a lock of a TypeORM transaction without its manager': {
    error: 'LOCK_TIMEOUT',
    advice: /pass (its|the transaction's) manager/,
    async run({ apps, database, isFixed, effect }) {
      const { Data, dataSource } = await apps.accounts(database);
      const app = await apps.boot({ imports: [Data, apps.root(), DistributedLockTypeOrmModule.forRoot()] });
      const locks = app.get(LockService);
      await dataSource.transaction(async (manager) => {
        await locks.withLock('account:42', () => manager.update(Account, { id: 42 }, { state: 'HELD' }));
        await locks.withLock(
          'account:42',
          { waitMs: 300, transaction: isFixed ? manager : undefined },
          effect,
        );
      });
    },
  },
  'a call resumes a lock of a FencedDatabase without its tx': {
    error: 'LOCK_TIMEOUT',
    advice: /pass (its|the) tx/i,
    async run({ apps, database, isFixed, effect }) {
      await apps.accounts(database);
      const locks = (await apps.boot({ imports: [apps.root()] })).get(LockService);
      const pool = new Pool({ connectionString: database.place });
      const db = new FencedDatabase({
        adapter: pgAdapter(pool),
        database: pool,
        keys: ['account:<id>'],
        unguardedKeys: ['account:<id>'],
        locks,
      });
      apps.later(() => db.close().then(() => pool.end()));
      await db.transaction(
        async (tx) => {
          await locks.withLock('account:42', () => tx.query("UPDATE account SET state = 'HELD'"));
          await locks.withLock('account:42', { waitMs: 300, transaction: isFixed ? tx : undefined }, effect);
        },
        { requireLock: false },
      );
    },
  },
  'no store is given': {
    error: AT_BOOT,
    advice: /write store: 'memory:'.*ConfigModule/,
    run({ apps, isFixed, effect }) {
      jest.replaceProperty(process, 'env', { ...process.env, NODE_ENV: 'staging' });
      return apps.boot({ imports: [apps.root({ store: isFixed ? 'memory:' : undefined })] }).then(effect);
    },
  },
  'the dashboard has no guard': {
    error: AT_BOOT,
    advice: /forRoot\(\{ guards: /,
    run({ apps, isFixed, effect }) {
      const guards = isFixed ? [{ canActivate: () => false }] : [];
      return apps.boot({ imports: [apps.root(), LockDashboardModule.forRoot({ guards })] }).then(effect);
    },
  },
  'an option of the module is unknown': unknownOption(
    ({ apps }, name) => ({ imports: [apps.root({ [name]: 'billing' })] }),
    ['namespaces', 'namespace'],
  ),
  'an option of the guard is unknown': unknownOption(
    async ({ apps, database }, name) => ({
      imports: [
        (await apps.accounts(database)).Data,
        apps.root(),
        DistributedLockTypeOrmModule.forRoot({ [name]: 'observe' }),
      ],
    }),
    ['modes', 'mode'],
  ),
  'an option of a decorator is unknown': unknownOption(
    ({ apps }, name) => {
      class Payouts {
        @Idempotent('payout:<id>', { [name]: 'reject' })
        async pay(id: string) {
          return id;
        }
      }
      return { imports: [apps.root()], providers: [Payouts] };
    },
    ['onCrush', 'onCrash'],
  ),
  'the value of an option is unknown': {
    error: AT_BOOT,
    advice: /Did you mean "observe"/,
    async run({ apps, database, isFixed, effect }) {
      const guard = DistributedLockTypeOrmModule.forRoot({
        mode: (isFixed ? 'observe' : 'observ') as never,
      });
      await apps.boot({ imports: [(await apps.accounts(database)).Data, apps.root(), guard] }).then(effect);
    },
  },
  'the variable of the namespace is unset': {
    error: AT_BOOT,
    advice: /option namespace is undefined.*Set its variable.*omit the option/,
    run: ({ apps, isFixed, effect }) =>
      apps.boot({ imports: [apps.root({ namespace: isFixed ? 'shop' : undefined })] }).then(effect),
  },
  '@FencedBy has no guard, beside a second DataSource': {
    error: 'LOCK_CONFIG_INVALID',
    advice: /DistributedLockTypeOrmModule\.forRoot\(\)/,
    async run({ apps, database, isFixed, effect }) {
      const { Data } = await apps.accounts(database);
      const reports = await database.connect();
      apps.later(() => reports.destroy());
      const providers = [{ provide: 'reports', useValue: reports }];
      const guard = isFixed ? [DistributedLockTypeOrmModule.forRoot()] : [];
      const locks = (await apps.boot({ imports: [Data, apps.root(), ...guard], providers })).get(LockService);
      await locks.withLock('account:42', effect);
    },
  },
  'a row is read before the lock, changed by another owner, and written under the lock': {
    error: 'UNFENCED_WRITE',
    advice: /load the entity again under the lock/,
    async run({ apps, database, isFixed, effect }) {
      const { Data, accounts } = await apps.accounts(database);
      const app = await apps.boot({ imports: [Data, apps.root(), DistributedLockTypeOrmModule.forRoot()] });
      const early = await accounts.findOneByOrFail({ id: 42 });
      await elsewhere(() =>
        app.get(LockService).withLock('account:42', () => accounts.increment({ id: 42 }, 'balance', 50)),
      );
      try {
        await app.get(LockService).withLock('account:42', async () => {
          const { balance } = isFixed ? await accounts.findOneByOrFail({ id: 42 }) : early;
          await accounts.update({ id: 42 }, { balance: balance - 10 });
        });
      } finally {
        if (!(await accounts.existsBy({ balance: 150 }))) effect();
      }
    },
  },
  '042 is the key of an integer column': otherSpelling('042', fromTemplate),
  '+42 is the key of an integer column': otherSpelling('+42', fromTemplate),
  '+42 is in a hand-written key of an integer column': otherSpelling('+42', (id) => `account:${id}`),
  '42.0 is the key of an integer column': otherSpelling('42.0', fromTemplate),
  'a number in a lock key is beyond the safe range': unsafeNumber(Locked),
  'a number in a business key is beyond the safe range': unsafeNumber(Idempotent),
  'a route has client keys and no caller': {
    error: AT_BOOT,
    advice: /Orders\.create.*idempotency: \{ caller: /,
    run({ apps, isFixed, effect }) {
      @Controller()
      class Orders {
        @Post()
        @Idempotent()
        async create() {}
      }
      const root = apps.root(
        isFixed ? { idempotency: { caller: (request: { user: { id: string } }) => request.user.id } } : {},
      );
      return apps.boot({ imports: [root], controllers: [Orders] }).then(effect);
    },
  },
  'two methods have one business key': {
    error: AT_BOOT,
    advice: /Billing\.pay and Billing\.refund.*\{ sharedKey: true \} on each/,
    run({ apps, isFixed, effect }) {
      class Billing {
        @Idempotent('payout:<id>', { sharedKey: true })
        async pay(id: string) {
          return id;
        }

        @Idempotent('payout:<invoiceId>', { sharedKey: isFixed })
        async refund(invoiceId: string) {
          return invoiceId;
        }
      }
      return apps.boot({ imports: [apps.root()], providers: [Billing] }).then(effect);
    },
  },
};

describeOnDatabases(['postgres'], 'a mistake', (start) => {
  let database: TestDatabase;
  let apps: Applications;
  beforeAll(async () => void (database = await start()));
  afterAll(() => database.stop());
  beforeEach(() => void jest.spyOn(process, 'emitWarning').mockImplementation());
  afterEach(async () => {
    await apps.close();
    jest.restoreAllMocks();
  });

  describe.each(Object.entries(MISTAKES))('%s', (_, { error, advice, run }) => {
    it('is rejected before its effect, and passes with the advice', async () => {
      apps = new Applications();
      const effect = jest.fn();
      const mistaken = async () => run({ apps, database, isFixed: false, effect });
      await expect(mistaken()).rejects.toMatchObject({
        code: error,
        message: expect.stringMatching(advice),
      });
      expect(effect).not.toHaveBeenCalled();
      await apps.close();

      apps = new Applications();
      await run({ apps, database, isFixed: true, effect });
      expect(effect).toHaveBeenCalledTimes(1);
      expect(apps.logged).toEqual([]);
    });
  });
});

describe('a method that begins with a busy nested lock', () => {
  it.each([
    { onlyDelegates: undefined, outcome: 'unknown' },
    { onlyDelegates: true, outcome: 'not-started' },
  ] as const)(
    'has the outcome $outcome with onlyDelegates $onlyDelegates',
    async ({ onlyDelegates, outcome }) => {
      class Checkout {
        @Idempotent('checkout:<id>', { onlyDelegates })
        async finish(id: string) {
          return this.pay(id);
        }

        @Locked('invoice:<id>', { waitMs: 0 })
        async pay(id: string) {
          return id;
        }
      }
      const apps = new Applications();
      const app = await apps.boot({ imports: [apps.root()], providers: [Checkout] });
      const checkout = app.get(Checkout);
      const lease = await app.get(LockService).acquire('invoice:1');
      const calls = await Promise.allSettled([
        checkout.finish('1'),
        app.get(IdempotencyService).runOnce('order:1', { onlyDelegates }, () => checkout.pay('1')),
      ]);
      await lease.release();
      await apps.close();

      expect(calls).toMatchObject(Array(2).fill({ reason: { code: 'LOCK_TIMEOUT', outcome } }));
      expect(apps.logged).toEqual([]);
    },
  );
});
