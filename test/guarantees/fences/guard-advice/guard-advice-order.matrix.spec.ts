// The guard's advice on a transaction that begins before its lock or its idempotent call, or that ends after its lock.
import { Controller, type NestInterceptor, Post, UseInterceptors } from '@nestjs/common';
import { Test } from '@nestjs/testing';
import {
  DistributedLockModule,
  keepContext,
  Locked,
  LockInterceptor,
  LockService,
} from 'nestjs-distributed-lock';
import { guardDataSource, managerOf } from 'nestjs-distributed-lock/typeorm';
import { lastValueFrom, of } from 'rxjs';
import type { EntityManager } from 'typeorm';

import {
  addFee,
  type Case,
  describeAdvice,
  Queue,
  Receipt,
  type Scene,
  WITH_FEE,
  withLocks,
} from './guard-advice.js';
import {
  ambient,
  attemptsOf,
  createAttempts,
  DECLINED,
  logAttempt,
  threeTimes,
  withCurrentManager,
} from './transaction-programs.js';

type Isolation = 'READ COMMITTED' | 'REPEATABLE READ';

/**
 * Runs `work` in a transaction that has already read, and so has its snapshot. A second writer pays between that read
 * and `work`, unless the lock is held.
 */
const readingFirst = <T>(
  { dataSource, race }: Scene,
  work: () => Promise<T>,
  isolation: Isolation = 'REPEATABLE READ',
) =>
  dataSource.transaction(isolation, async (manager) => {
    await manager.count(Receipt);
    await race();
    return ambient.run(manager, work);
  });

const Transactional =
  (scene: Scene): MethodDecorator =>
  (_target, _name, descriptor: PropertyDescriptor) => {
    const method = descriptor.value;
    descriptor.value = function (this: object, ...args: unknown[]) {
      return readingFirst(scene, () => method.apply(this, args));
    };
  };

const LOCKS: Case[] = [
  {
    mistake: 'locks under an older snapshot',
    advice: 'Begin the transaction with READ COMMITTED',
    replica: withCurrentManager,
    run: (scene, isFixed) =>
      readingFirst(
        scene,
        () => scene.locked(() => addFee(scene, ambient.getStore())),
        isFixed ? 'READ COMMITTED' : undefined,
      ),
    bill: WITH_FEE,
  },
  {
    mistake: 'has @Transactional above @Locked',
    advice: 'put @Locked above @Transactional',
    replica: withCurrentManager,
    run(scene, isFixed) {
      class Fees {
        @Transactional(scene)
        @Locked('bill:<0>')
        transactionFirst(_id: number) {
          return addFee(scene, ambient.getStore());
        }

        @Locked('bill:<0>')
        @Transactional(scene)
        lockFirst(_id: number) {
          return addFee(scene, ambient.getStore());
        }
      }
      return withLocks(new Fees(), scene)[isFixed ? 'lockFirst' : 'transactionFirst'](scene.id);
    },
    bill: WITH_FEE,
  },
  {
    mistake: 'locks behind a transaction interceptor',
    advice: 'LockInterceptor before a transaction interceptor',
    async run(given, isFixed) {
      const { dataSource } = await given.owners.add({ plain: true });
      const scene = { ...given, dataSource };
      const transaction: NestInterceptor = {
        intercept: (_, next) => of(readingFirst(scene, () => lastValueFrom(next.handle()))),
      };
      const lock = LockInterceptor.for(() => `bill:${scene.id}`);
      let fee!: Promise<void>;
      @Controller()
      class Fees {
        @Post()
        @UseInterceptors(...(isFixed ? [lock, transaction] : [transaction, lock]))
        add() {
          return (fee = addFee(scene, ambient.getStore()));
        }
      }
      const imports = [DistributedLockModule.forRoot({ store: () => scene.owners.store })];
      const app = (
        await Test.createTestingModule({ imports, controllers: [Fees] }).compile()
      ).createNestApplication({ logger: false });
      guardDataSource(dataSource, app.get(LockService), { currentManager: () => ambient.getStore() });
      await app.listen(0, '127.0.0.1');
      await fetch(await app.getUrl(), { method: 'POST' }).finally(() => app.close());
      await fee;
    },
    bill: WITH_FEE,
  },
  ...['Release after COMMIT', 'let withLock() or @Locked release the lock'].map((advice, fix): Case => ({
    mistake: 'releases its lock before COMMIT',
    advice,
    async run(scene, isFixed) {
      const { id, locks, dataSource } = scene;
      await createAttempts(scene);
      const lease = await dataSource.transaction('READ COMMITTED', async (manager) => {
        const work = async () => {
          await logAttempt(scene, manager);
          if (isFixed) await addFee(scene, manager);
        };
        if (isFixed && fix === 1) return locks.withLock(`bill:${id}`, { transaction: manager }, work);
        const held = await locks.acquire(`bill:${id}`, { transaction: manager });
        await held.run(work);
        if (!isFixed) await held.release();
        return held;
      });
      await lease?.release();
    },
    bill: WITH_FEE,
  })),
];

const IDEMPOTENT_CALLS = [
  'Remove the outer transaction, and write through the manager of the call',
  'omit the option transactional',
].map((advice, fix): Case => ({
  mistake: 'makes a transactional idempotent call in a transaction',
  advice,
  async run(scene, isFixed) {
    await createAttempts(scene);
    await threeTimes(scene, (calls, fails) => {
      const transactional = !isFixed || fix === 0;
      const call = (outer?: EntityManager) =>
        calls.runOnce(`fee:${scene.id}`, { transactional }, async (attempt) => {
          const manager = outer ?? managerOf(attempt);
          await logAttempt(scene, manager);
          await addFee(scene, manager);
          if (fails && !outer) throw DECLINED;
        });
      return scene.locked(() =>
        isFixed && fix === 0
          ? call()
          : scene.dataSource.transaction(async (outer) => {
              await call(outer);
              if (fails) throw DECLINED;
            }),
      );
    });
    expect(await attemptsOf(scene)).toHaveLength(1);
  },
  bill: WITH_FEE,
}));

describeAdvice(
  'the advice of the guard on the order of transactions',
  [...LOCKS, ...IDEMPOTENT_CALLS],
  ['postgres'],
);

/**
 * Cases for SQLite. It allows one writer at a time, so an open write transaction blocks raising the fence of a new
 * lock.
 */
const ONE_WRITER: Case[] = [
  ...[
    'Pass the manager of the transaction to the locked method',
    'or as withLock(key, { transaction: manager }',
    'Or change the order',
  ].map((advice, fix): Case => ({
    mistake: 'locks inside a transaction that has written',
    advice,
    async run(scene, isFixed) {
      const { id, locks, dataSource, locked } = scene;
      class Fees {
        @Locked('bill:<0>')
        add(_id: number, manager?: EntityManager) {
          return addFee(scene, manager);
        }
      }
      const inTransaction = (work: (manager: EntityManager) => Promise<unknown>) =>
        dataSource.transaction((manager) => logAttempt(scene, manager).then(() => work(manager)));
      await createAttempts(scene);
      if (isFixed && fix === 2) return locked(() => inTransaction((manager) => addFee(scene, manager)));
      await inTransaction((manager) =>
        isFixed && fix === 1
          ? locks.withLock(`bill:${id}`, { transaction: manager }, () => addFee(scene, manager))
          : withLocks(new Fees(), scene).add(id, isFixed ? manager : undefined),
      );
    },
    bill: WITH_FEE,
  })),
  {
    mistake: 'begins its transaction in a helper function',
    advice: 'If this call belongs to that transaction, pass its manager',
    async run(scene, isFixed) {
      const { id, locks, dataSource } = scene;
      await prepare(scene);
      const runner = dataSource.createQueryRunner();
      await Promise.resolve().then(() => runner.startTransaction());
      await logAttempt(scene, runner.manager);
      const transaction = isFixed ? runner.manager : undefined;
      await locks
        .withLock(`bill:${id}`, { transaction }, () => addFee(scene, runner.manager))
        .finally(() => runner.commitTransaction());
    },
    bill: WITH_FEE,
  },
  ...['keepContext(queue)', 'Otherwise try again'].map((advice, fix): Case => ({
    mistake: 'locks outside the async context of an open transaction',
    advice,
    async run(scene, isFixed) {
      const { id, locks, dataSource } = scene;
      const plain = new Queue();
      const queue = isFixed && fix === 0 ? keepContext(plain) : plain;
      const fee = (transaction?: EntityManager) =>
        locks.withLock(`bill:${id}`, { transaction }, () => addFee(scene, transaction));
      await prepare(scene);
      const [first] = await dataSource.transaction(async (manager) => {
        await logAttempt(scene, manager);
        const transaction = isFixed && fix === 0 ? manager : undefined;
        return Promise.allSettled([queue.add(() => fee(transaction)), plain.start()]);
      });
      if (first.status === 'fulfilled') return;
      if (!isFixed || fix === 0) throw first.reason;
      await fee();
    },
    bill: WITH_FEE,
  })),
];

/**
 * Takes a lock before the test, because the first lock runs the guard's self-test. During the test, the self-test would
 * wait for the busy connection.
 */
async function prepare(scene: Scene) {
  await createAttempts(scene);
  await scene.locked(() => scene.load());
}

describeAdvice('the advice of the guard on the only writer', ONE_WRITER, ['sqlite']);
