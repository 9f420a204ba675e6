import { didNotRun, hasCode, LockService } from 'nestjs-distributed-lock';
import { fencedTransaction, guardDataSource } from 'nestjs-distributed-lock/typeorm';

import { databaseAt, lockStoreAt, type LockPlace } from '../../support/store-places.js';
import { Account } from './account.js';

/** When a process is stopped or killed: in which transfer, and where in it. */
export interface Blow {
  readonly transfer: number;
  readonly at: 'before' | 'between' | 'after' | 'committed';
  readonly signal: 'SIGSTOP' | 'SIGKILL';
}

/** The configuration of one process, as JSON in its first argument. */
export interface TransferOrder extends LockPlace {
  readonly database: string;
  /** Numbers of the transfers that are left to do. */
  readonly from: number;
  readonly to: number;
  readonly accounts: number;
  readonly ttlMs: number;
  readonly blows: readonly Blow[];
  /** The control: each account is saved by itself, and nothing is guarded. */
  readonly isCareless: boolean;
}

async function transferAll(order: TransferOrder): Promise<void> {
  const { accounts, ttlMs, blows, isCareless } = order;
  const database = await databaseAt(order.database, { entities: [Account] }).initialize();
  const locks = new LockService({ stores: { default: lockStoreAt(order) } });
  await locks.open();
  if (!isCareless) guardDataSource(database, locks);

  const transfer = async (number: number): Promise<void> => {
    // Neighbours pay each other, in both directions.
    const from = number % accounts;
    const to = (from + (number % 2 === 0 ? 1 : accounts - 1)) % accounts;
    const reach = (at: Blow['at']): void => {
      const blow = blows.find((one) => one.transfer === number && one.at === at);
      if (!blow) return;
      process.stdout.write(`${number}\n`);
      process.kill(process.pid, blow.signal);
    };
    await locks.withLock([`account:${from}`, `account:${to}`], { ttlMs, waitMs: 120_000 }, async () => {
      const work = async ({ manager } = database): Promise<void> => {
        const payer = await manager.findOneByOrFail(Account, { id: from });
        const payee = await manager.findOneByOrFail(Account, { id: to });
        reach('before');
        await manager.save(Object.assign(payer, { balance: payer.balance - 1 }));
        reach('between');
        await manager.save(Object.assign(payee, { balance: payee.balance + 1 }));
        reach('after');
      };
      await (isCareless ? work() : fencedTransaction((manager) => work({ manager } as typeof database)));
      reach('committed');
    });
  };

  /**
   * Retries, as a queue would, if the work did not start. After a pause another owner has the accounts, and the
   * transfer is abandoned.
   */
  const deliver = async (number: number): Promise<void> => {
    try {
      await transfer(number);
    } catch (error) {
      if (didNotRun(error)) return deliver(number);
      if (!hasCode(error, 'LEASE_LOST', 'FENCED_OUT') && !blows.some((one) => one.transfer === number))
        throw error;
    }
  };

  for (let number = order.from; number < order.to; number += 1) {
    await deliver(number);
    if (number % 10 === 0) process.stdout.write(`${number}\n`);
  }
  await locks.close();
  await database.destroy();
  process.stdout.write(`${order.to}\n`);
}

await transferAll(JSON.parse(process.argv[2] ?? '') as TransferOrder);
