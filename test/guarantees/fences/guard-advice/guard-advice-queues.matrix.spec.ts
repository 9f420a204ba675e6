// Tests the advice to use keepContext(queue), which ends many of the guard's messages. In these programs, a queue
// starts a task in the async context of another call.
import { keepContext } from 'nestjs-distributed-lock';
import { managerOf } from 'nestjs-distributed-lock/typeorm';

import { apart } from '../early-reads/contention.js';
import { addFee, type Case, describeAdvice, Queue, Receipt, WITH_FEE } from './guard-advice.js';
import {
  afterFee,
  ambient,
  attemptsOf,
  createAttempts,
  logAttempt,
  retried,
  throwFirstError,
  TWO_FEES,
  withCalls,
  withCurrentManager,
} from './transaction-programs.js';

const advice = 'keepContext(queue)';

/**
 * Adds `task` to a queue from an unrelated async context. With `isFixed`, the queue is wrapped with `keepContext()`.
 */
async function queued(isFixed: boolean, task: () => Promise<unknown>) {
  const plain = new Queue();
  const queue = isFixed ? keepContext(plain) : plain;
  const { settled } = await apart(async () => ({ settled: Promise.allSettled([queue.add(task)]) }));
  return {
    /**
     * Starts the queued task in the caller's async context. Resolves when the task has ended, even if it has failed.
     */
    run: () => (plain.startHere(), settled),
    result: () => settled.then(throwFirstError),
  };
}

const CASES: Case[] = [
  {
    mistake: 'lets a queue save after the end of its lock',
    advice: 'wrap the queue with keepContext(queue), and await the write under that lock',
    async run({ bills, locked, load, race }, isFixed) {
      const plain = new Queue();
      const queue = isFixed ? keepContext(plain) : plain;
      let saved!: Promise<unknown>;
      await locked(async () => {
        const bill = await load();
        saved = queue.add(() => bills.save(Object.assign(bill, { due: bill.due + 5 })));
        if (isFixed) await Promise.all([saved, race().then(() => plain.start())]);
      });
      await race();
      await locked(async () => (plain.startHere(), saved));
    },
    bill: WITH_FEE,
  },
  {
    mistake: 'starts a write in an idempotent call',
    advice,
    async run(scene, isFixed) {
      await createAttempts(scene);
      const task = await queued(isFixed, () => logAttempt(scene));
      await retried(scene, (manager) => task.run().then(() => addFee(scene, manager)));
      await task.result();
      expect(await attemptsOf(scene)).toHaveLength(1);
    },
    bill: WITH_FEE,
  },
  {
    mistake: 'starts a locked write in an idempotent call',
    advice,
    async run(scene, isFixed) {
      const { spare, receipts, locked } = scene;
      const task = await queued(isFixed, () =>
        locked(() => receipts.insert({ bill: spare, amount: 1 }), spare),
      );
      await retried(scene, (manager) => task.run().then(() => addFee(scene, manager)));
      await task.result();
    },
    bill: WITH_FEE,
    receipts: [[], [1]],
  },
  {
    mistake: 'starts a read in a transaction that has the last connection',
    advice,
    replica: (owners) => owners.add({}, { poolSize: 1 }),
    async run(scene, isFixed) {
      const task = await queued(isFixed, () => scene.receipts.count());
      await scene.locked(() =>
        scene.dataSource.transaction(async (manager) => {
          const ended = task.run();
          if (!isFixed) await ended;
          await addFee(scene, manager);
        }),
      );
      await task.result();
    },
    bill: WITH_FEE,
  },
  {
    mistake: 'starts a locked call in a transaction with an older snapshot',
    advice,
    replica: withCurrentManager,
    async run(scene, isFixed) {
      const task = await queued(isFixed, () => scene.locked(() => addFee(scene, ambient.getStore())));
      await scene.dataSource.transaction('REPEATABLE READ', async (manager) => {
        await manager.count(Receipt);
        await scene.race();
        await ambient.run(manager, task.run);
      });
      await task.result();
    },
    bill: WITH_FEE,
  },
  {
    mistake: 'starts a locked call in a transaction that retains its lock',
    advice,
    replica: withCurrentManager,
    async run(scene, isFixed) {
      const task = await queued(isFixed, () => scene.locked(() => addFee(scene)));
      await afterFee(scene, async () => {
        const ended = task.run();
        if (!isFixed) await ended;
      });
      await task.result();
    },
    bill: TWO_FEES,
  },
  {
    mistake: 'starts an idempotent call in a transaction',
    advice,
    run: (scene, isFixed) =>
      withCalls(scene, async (calls) => {
        const task = await queued(isFixed, () =>
          scene.locked(() =>
            calls.runOnce(`fee:${scene.id}`, { transactional: true }, async (attempt) => {
              const manager = ambient.getStore() ?? managerOf(attempt);
              await logAttempt(scene, manager);
              await addFee(scene, manager);
            }),
          ),
        );
        await createAttempts(scene);
        await scene.dataSource.transaction((manager) => ambient.run(manager, task.run));
        await task.result();
      }),
    bill: WITH_FEE,
  },
];

describeAdvice('the advice of the guard on queues', CASES, ['postgres']);
