import { setTimeout as sleep } from 'node:timers/promises';

import { Injectable } from '@nestjs/common';
import { InjectRepository } from '@nestjs/typeorm';
import { CurrentManager, Idempotent, IdempotencyService, Locked, LockService } from 'nestjs-distributed-lock';
import { fencedTransaction } from 'nestjs-distributed-lock/typeorm';
import { EntityManager, Repository } from 'typeorm';

import { sendToParent } from '../../apps/demo-harness/src/processes/child-side.js';
import { BareTtlLock } from '../../apps/demo-harness/src/unsafe/bare-ttl-lock.js';
import { FaultPoints } from '../../apps/demo-harness/src/worker/fault-points.js';
import { Account, addTo, receiptFor, type Payment, type Receipt } from './account.entity.js';

const LONGEST_THOUGHT_MS = 50;

/** Workers are paused and killed where it hurts: between reading and writing, and between writing and the response. */
export const faultPoints = new FaultPoints(() => sendToParent({ kind: 'struck' }));

/** Between reading and writing. */
async function think(): Promise<void> {
  await sleep(Math.random() * LONGEST_THOUGHT_MS);
  await faultPoints.reached('after-read');
}

/** Puts payments into accounts. */
export interface Cashier {
  pay(payment: Payment): Promise<Receipt>;
}

/** The shortest code: two decorators, and `save()`. */
@Injectable()
export class SavingCashier implements Cashier {
  constructor(@InjectRepository(Account) private readonly accounts: Repository<Account>) {}

  @Idempotent('payment:<payment.id>', { onCrash: 'rerun', sharedKey: true })
  @Locked('account:<payment.accountId>')
  async pay(payment: Payment): Promise<Receipt> {
    const account = await this.accounts.findOneByOrFail({ id: payment.accountId });
    const known = receiptFor(account, payment); // an attempt may have died after it had saved
    if (known) return known;
    await think();
    const receipt = addTo(account, payment);
    await this.accounts.save(account);
    await faultPoints.reached('after-save');
    return receipt;
  }
}

/** The same without decorators, in a transaction that keeps successors out. */
@Injectable()
export class FencingCashier implements Cashier {
  constructor(
    private readonly locks: LockService,
    private readonly idempotency: IdempotencyService,
  ) {}

  pay(payment: Payment): Promise<Receipt> {
    return this.idempotency.runOnce(`payment:${payment.id}`, { onCrash: 'rerun' }, () =>
      this.locks.withLock(`account:${payment.accountId}`, () =>
        fencedTransaction(async (manager) => {
          const account = await manager.findOneByOrFail(Account, { id: payment.accountId });
          const known = receiptFor(account, payment);
          if (known) return known;
          await think();
          const receipt = addTo(account, payment);
          await manager.save(account);
          await faultPoints.reached('after-save');
          return receipt;
        }),
      ),
    );
  }
}

/** Record and account are written in one transaction, so nothing here looks whether the payment has been made. */
@Injectable()
export class TransactionalCashier implements Cashier {
  @Idempotent('payment:<payment.id>', { transactional: true, sharedKey: true })
  @Locked('account:<payment.accountId>')
  async pay(payment: Payment, @CurrentManager() manager?: EntityManager): Promise<Receipt> {
    if (!manager) throw new Error('the library fills it');
    const account = await manager.findOneByOrFail(Account, { id: payment.accountId });
    await think();
    const receipt = addTo(account, payment);
    await manager.save(account);
    await faultPoints.reached('after-save');
    return receipt;
  }
}

/** Under a lock with a time to live and nothing else: the control, which has to lose money. */
@Injectable()
export class UnsafeCashier implements Cashier {
  constructor(
    @InjectRepository(Account) private readonly accounts: Repository<Account>,
    private readonly lock: BareTtlLock,
  ) {}

  pay(payment: Payment): Promise<Receipt> {
    return this.lock.run(`account:${payment.accountId}`, async () => {
      const account = await this.accounts.findOneByOrFail({ id: payment.accountId });
      const known = receiptFor(account, payment);
      if (known) return known;
      await think();
      const receipt = addTo(account, payment);
      await this.accounts.save(account);
      await faultPoints.reached('after-save');
      return receipt;
    });
  }
}
