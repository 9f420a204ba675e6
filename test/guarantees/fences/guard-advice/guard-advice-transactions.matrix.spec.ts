// The guard's advice on transactions: their order with locks, their end, the pool, resumed locks and idempotent calls.
import { setImmediate } from 'node:timers/promises';

import { Locked } from 'nestjs-distributed-lock';
import { createLockTables, fencedTransaction, unfenced } from 'nestjs-distributed-lock/typeorm';
import type { EntityManager } from 'typeorm';

import { deferred } from '../../../support/deferred.js';
import { apart } from '../early-reads/contention.js';
import {
  addFee,
  Bill,
  type Case,
  describeAdvice,
  Receipt,
  type Scene,
  WITH_FEE,
  withLocks,
} from './guard-advice.js';
import {
  afterFee,
  ambient,
  attemptsOf,
  createAttempts,
  DECLINED,
  logAttempt,
  retried,
  threeTimes,
  throwFirstError,
  TWO_FEES,
  withCurrentManager,
} from './transaction-programs.js';

const TRANSACTIONS: Case[] = [
  {
    mistake: 'bypasses its transaction',
    advice: 'Use the manager of the transaction',
    run: (scene, isFixed) =>
      scene.locked(() =>
        scene.dataSource.transaction((manager) => addFee(scene, isFixed ? manager : undefined)),
      ),
    bill: WITH_FEE,
  },
  {
    mistake: 'locks under an older snapshot',
    advice: 'Lock first',
    run(scene, isFixed) {
      const { id, locks, dataSource, locked, race } = scene;
      if (isFixed)
        return locked(() => dataSource.transaction('REPEATABLE READ', (manager) => addFee(scene, manager)));
      return dataSource.transaction('REPEATABLE READ', async (manager) => {
        await manager.count(Bill);
        await race();
        await locks.withLock(`bill:${id}`, { transaction: manager }, () => addFee(scene, manager));
      });
    },
    bill: WITH_FEE,
  },
  {
    mistake: 'calls its own locked method for a second key',
    advice: 'lock all keys at once: @Locked([first, second])',
    async run(scene, isFixed) {
      const { id, spare, dataSource } = scene;
      class Fees {
        @Locked('bill:<0>')
        nested(bill: number, manager?: EntityManager): Promise<void> {
          return manager
            ? addFee({ ...scene, id: bill }, manager)
            : dataSource.transaction((own) => this.nested(id, own));
        }

        @Locked(['bill:<0>', 'bill:<1>'])
        together(_first: number, bill: number) {
          return dataSource.transaction((manager) => addFee({ ...scene, id: bill }, manager));
        }
      }
      const fees = withLocks(new Fees(), scene);
      await (isFixed ? fees.together(spare, id) : fees.nested(spare));
    },
    bill: WITH_FEE,
  },
  {
    mistake: 'transfers in two transactions',
    advice: 'in one transaction: fencedTransaction(',
    async run(scene, isFixed) {
      const { id, spare, locks, dataSource } = scene;
      const transfer = async (manager: EntityManager) => {
        await manager.decrement(Bill, { id: spare }, 'due', 5);
        await addFee(scene, manager);
      };
      await locks.withLock([`bill:${id}`, `bill:${spare}`], () =>
        isFixed ? fencedTransaction(transfer) : transfer(dataSource.manager),
      );
    },
    bill: WITH_FEE,
  },
];

const ROLLBACKS: Case[] = [
  {
    mistake: 'lets a branch outlive its failed transaction',
    advice: 'wait for all branches with Promise.allSettled(), and then throw the first error',
    async run(scene, isFixed) {
      const { id, locks, dataSource } = scene;
      const runner = dataSource.createQueryRunner();
      const { manager } = runner;
      const mayWrite = deferred();
      await runner.startTransaction('READ COMMITTED');
      const fee = locks.withLock(`bill:${id}`, { transaction: manager }, () =>
        mayWrite.promise.then(() => addFee(scene, manager)),
      );
      const branches = [fee, Promise.reject(DECLINED)];
      try {
        if (isFixed) {
          mayWrite.resolve();
          throwFirstError(await Promise.allSettled(branches));
        } else await Promise.all(branches);
        await runner.commitTransaction();
      } catch {
        await runner.rollbackTransaction();
      }
      mayWrite.resolve();
      await fee.finally(() => runner.release());
    },
  },
  {
    mistake: 'continues after a deadlock',
    advice: 'After a deadlock, retry the whole transaction',
    dialect: 'mysql',
    // Use observing mode, because an enforcing guard throws the server's error instead of giving this advice.
    replica: (owners) => owners.add({ mode: 'observe' }),
    async run(scene, isFixed) {
      const { id, dataSource, locked } = scene;
      const issue = (between?: (manager: EntityManager) => Promise<unknown>) =>
        dataSource.transaction(async (manager) => {
          await manager.insert(Receipt, { bill: id, amount: 5 });
          await between?.(manager);
          await addFee(scene, manager);
        });
      await dataSource.query(
        'CREATE OR REPLACE TABLE scratch (id int PRIMARY KEY) SELECT seq AS id, 0 AS n FROM seq_1_to_50',
      );
      await locked(() =>
        isFixed
          ? issue((manager) => loseDeadlock(scene, manager)).catch(() => issue())
          : issue((manager) => loseDeadlock(scene, manager).catch(() => undefined)),
      );
    },
    bill: WITH_FEE,
    receipts: [[5], []],
  },
  {
    mistake: 'prepares a transaction',
    advice: 'Use an ordinary transaction',
    dialect: 'postgres',
    run: (scene, isFixed) =>
      scene.locked(() =>
        scene.dataSource.transaction(async (manager) => {
          await addFee(scene, manager);
          if (!isFixed) await manager.query("PREPARE TRANSACTION 'fee'");
        }),
      ),
    bill: WITH_FEE,
  },
];

/** Rejects with a deadlock. InnoDB rolls back the transaction that has written less, which is that of `manager`. */
async function loseDeadlock({ second }: Scene, manager: EntityManager) {
  const touch = (by: EntityManager, where: string) => by.query(`UPDATE scratch SET n = n + 1 WHERE ${where}`);
  const hasRows = deferred();
  await touch(manager, 'id = 1');
  const winner = apart(() =>
    second.dataSource.transaction(async (other) => {
      await touch(other, 'id >= 2').finally(hasRows.resolve);
      await touch(other, 'id = 1');
    }),
  );
  await hasRows.promise;
  await touch(manager, 'id = 2').finally(() => winner);
}

const POOLS: Case[] = [
  ...['Use the manager of the transaction', 'make poolSize larger than the number of calls at a time'].map(
    (advice, fix): Case => ({
      mistake: 'needs a second connection from a full pool',
      advice,
      replica: (owners, isFixed) => owners.add({}, { poolSize: isFixed && fix === 1 ? 2 : 1 }),
      run: (scene, isFixed) =>
        scene.locked(() =>
          scene.dataSource.transaction(async (manager) => {
            await (isFixed && fix === 0 ? manager : scene.dataSource.manager).count(Receipt);
            await addFee(scene, manager);
          }),
        ),
      bill: WITH_FEE,
    }),
  ),
  {
    mistake: 'waits for a lock inside a transaction',
    advice: 'Lock before you begin the transaction',
    async run(scene, isFixed) {
      const { id, locks, owners, second, dataSource, locked } = scene;
      const held = await apart(() => owners.hold(second, `bill:${id}`));
      const fee = isFixed
        ? locked(() => dataSource.transaction((manager) => addFee(scene, manager)))
        : dataSource.transaction((manager) =>
            locks.withLock(`bill:${id}`, { transaction: manager, waitMs: 50 }, () => addFee(scene, manager)),
          );
      if (!isFixed) await fee.catch(() => undefined);
      await Promise.all([held.release(), fee]);
    },
    bill: WITH_FEE,
  },
];

const RESUMING: Case[] = [
  ...['withLock(key, { transaction: manager }', 'set the option currentManager'].map((advice, fix): Case => ({
    mistake: 'requests a lock that its transaction retains',
    advice,
    replica: (owners, isFixed) => (isFixed && fix === 1 ? withCurrentManager(owners, true) : owners.add()),
    run: (scene, isFixed) =>
      afterFee(scene, (manager) => {
        const transaction = isFixed && fix === 0 ? manager : undefined;
        return scene.locks.withLock(`bill:${scene.id}`, { transaction, waitMs: 0 }, () =>
          addFee(scene, manager),
        );
      }),
    bill: TWO_FEES,
  })),
  {
    mistake: 'bypasses the transaction of currentManager',
    advice: 'has resumed. Use the manager of that transaction',
    replica: withCurrentManager,
    run: (scene, isFixed) =>
      afterFee(scene, (manager) => scene.locked(() => addFee(scene, isFixed ? manager : undefined))),
    bill: TWO_FEES,
  },
  {
    mistake: 'runs a listener in the transaction of currentManager',
    advice: 'such as an event listener, start it after COMMIT',
    replica: withCurrentManager,
    async run(scene, isFixed) {
      const listener = () => scene.locked(() => addFee(scene));
      await afterFee(scene, async () => isFixed || listener());
      await listener();
    },
    bill: TWO_FEES,
  },
  {
    mistake: 'resumes a lock and reads on another connection',
    advice: 'cannot see its uncommitted writes. Use the manager of that transaction',
    run: (scene, isFixed) =>
      afterFee(scene, (manager) =>
        scene.locks.withLock(`bill:${scene.id}`, { transaction: manager, ttlMs: 6_000 }, () =>
          addFee(scene, isFixed ? manager : undefined),
        ),
      ),
    bill: TWO_FEES,
  },
];

const IDEMPOTENT_CALLS: Case[] = [
  {
    mistake: 'bypasses the transaction of its idempotent call',
    advice: 'Write through the parameter `@CurrentManager() manager`',
    run: (scene, isFixed) => retried(scene, (manager) => addFee(scene, isFixed ? manager : undefined)),
    bill: WITH_FEE,
  },
  {
    mistake: 'begins a transaction in an idempotent call',
    advice: 'fencedTransaction(work, { manager })',
    run: (scene, isFixed) =>
      retried(scene, (manager) =>
        isFixed ? fencedTransaction((inner) => addFee(scene, inner), { manager }) : addFee(scene),
      ),
    bill: WITH_FEE,
  },
  {
    mistake: 'logs each attempt of an idempotent call',
    advice: "If this write may happen more than once, use unfenced('why'",
    async run(scene, isFixed) {
      const log = () => logAttempt(scene);
      await createAttempts(scene);
      await retried(scene, async (manager) => {
        await (isFixed ? unfenced('each attempt is logged', log) : log());
        await addFee(scene, manager);
      });
      expect(await attemptsOf(scene)).toHaveLength(2);
    },
    bill: WITH_FEE,
  },
  {
    mistake: 'writes after its idempotent call has ended',
    advice: 'Await all writes inside the call',
    async run(scene, isFixed) {
      let late: Promise<PromiseSettledResult<unknown>[]> | undefined;
      await createAttempts(scene);
      await retried(scene, async (manager) => {
        const log = () => logAttempt(scene, manager);
        await addFee(scene, manager);
        if (isFixed) await log();
        else late ??= Promise.allSettled([setImmediate().then(log)]);
      });
      throwFirstError((await late) ?? []);
      expect(await attemptsOf(scene)).toHaveLength(1);
    },
    bill: WITH_FEE,
  },
  {
    mistake: 'commits in an idempotent call',
    advice: 'Remove it',
    run: (scene, isFixed) =>
      retried(scene, async (manager) => {
        await addFee(scene, manager);
        if (!isFixed) await manager.query('COMMIT');
      }),
    bill: WITH_FEE,
  },
  {
    mistake: 'rolls back in an idempotent call',
    advice: 'To roll back, throw an error instead',
    run: (scene, isFixed) =>
      retried(scene, async (manager) => {
        await addFee(scene, manager);
        if (isFixed) throw DECLINED;
        await manager.query('ROLLBACK');
      }),
  },
];

/** Cases that do not depend on the kind of database server, so they run on only one. */
const ON_ANY_SERVER: Case[] = [
  {
    mistake: 'calls a locked method whose lock its transaction retains',
    advice: 'pass its manager: as an argument of the locked method',
    run: (scene, isFixed) =>
      afterFee(scene, (manager) => {
        class Fees {
          @Locked('bill:<0>', { waitMs: 0 })
          add(_id: number, own?: EntityManager) {
            return addFee(scene, own);
          }
        }
        return withLocks(new Fees(), scene).add(scene.id, isFixed ? manager : undefined);
      }),
    bill: TWO_FEES,
  },
  ...(
    [
      ['Outside a transaction, it must return undefined', () => ambient.getStore()!.queryRunner],
      ['Return the manager itself', async () => ambient.getStore()],
    ] as const
  ).map(([advice, faulty]): Case => ({
    mistake: 'has a faulty currentManager',
    advice,
    replica: (owners, isFixed) =>
      isFixed ? withCurrentManager(owners, true) : owners.add({ currentManager: faulty as never }),
    isSecondWriterAsUsual: true,
    async run(scene) {
      await scene.locked(() => scene.load());
      await afterFee(scene, (manager) => scene.locked(() => addFee(scene, manager)));
    },
    bill: TWO_FEES,
  })),
  {
    mistake: 'continues a transaction after a rejected write',
    advice: 'Roll back',
    run(scene, isFixed) {
      const { id, locks, owners, second, dataSource, locked, load, race } = scene;
      const paused = locks.withLock(`bill:${id}`, async (lease) => {
        const { due } = await load();
        await (await owners.takeOver(lease, second)).release();
        await race();
        await dataSource.transaction(async (manager) => {
          const fee = manager.update(Bill, id, { due: due + 5 });
          await (isFixed ? fee : fee.catch(() => undefined));
          await manager.count(Receipt);
        });
      });
      return isFixed ? paused.catch(() => locked(() => addFee(scene))) : paused;
    },
    bill: WITH_FEE,
  },
  {
    mistake: 'bypasses the transaction of its attempt',
    advice: 'or the argument in attempt.transaction()',
    async run(scene, isFixed) {
      await createLockTables(scene.dataSource, { only: 'journal' });
      await threeTimes(scene, (calls, fails) =>
        scene.locked(() =>
          calls.runOnce(`fee:${scene.id}`, {}, (attempt) =>
            attempt.transaction('fee', async (manager: EntityManager) => {
              await addFee(scene, isFixed ? manager : undefined);
              if (fails) throw DECLINED;
            }),
          ),
        ),
      );
    },
    bill: WITH_FEE,
  },
  {
    mistake: 'locks inside its idempotent call',
    advice: 'take the lock around the call, and write through the manager of the call',
    run: (scene, isFixed) =>
      isFixed
        ? retried(scene, (manager) => addFee(scene, manager))
        : retried(
            scene,
            () => scene.locked(() => addFee(scene)),
            (call) => call(),
          ),
    bill: WITH_FEE,
  },
  {
    mistake: 'logs each attempt after its idempotent call has ended',
    advice: "write it on another connection, inside unfenced('why'",
    async run(scene, isFixed) {
      const late: Promise<PromiseSettledResult<unknown>[]>[] = [];
      await createAttempts(scene);
      await retried(scene, async (manager) => {
        const log = () =>
          isFixed ? unfenced('each attempt is logged', () => logAttempt(scene)) : logAttempt(scene, manager);
        await addFee(scene, manager);
        late.push(Promise.allSettled([setImmediate().then(log)]));
      });
      throwFirstError((await Promise.all(late)).flat());
      expect(await attemptsOf(scene)).toHaveLength(2);
    },
    bill: WITH_FEE,
  },
  {
    mistake: 'keeps its records through a DataSource without the guard',
    advice: 'give the store that very DataSource',
    async run(scene, isFixed) {
      const { dataSource } = isFixed ? scene : await scene.owners.add({ plain: true });
      await retried({ ...scene, dataSource }, (manager) => addFee(scene, manager));
    },
    bill: WITH_FEE,
  },
];

describeAdvice('the advice of the guard on calls in transactions', ON_ANY_SERVER, ['postgres']);
describeAdvice('the advice of the guard on transactions', [
  ...TRANSACTIONS,
  ...ROLLBACKS,
  ...POOLS,
  ...RESUMING,
  ...IDEMPOTENT_CALLS,
]);
