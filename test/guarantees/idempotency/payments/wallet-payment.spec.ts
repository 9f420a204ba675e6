// A payment that also takes money from a wallet is right as the manual advises it, so nothing warns of it.
import { Injectable, Logger } from '@nestjs/common';
import { Test } from '@nestjs/testing';
import { TypeOrmModule } from '@nestjs/typeorm';
import {
  type Attempt,
  CurrentAttempt,
  DistributedLockModule,
  Idempotent,
  Locked,
} from 'nestjs-distributed-lock';
import { createLockTables, FencedBy, LockTokenColumn } from 'nestjs-distributed-lock/typeorm';
import { Column, Entity, EntityManager, PrimaryColumn } from 'typeorm';

import { warningsIn } from '../../../../libs/distributed-lock/test/spied-warnings.js';
import { describeOnDatabases } from '../../../support/databases.js';
import { Opened } from '../../../support/opened.js';

@Entity()
@FencedBy('invoice:<id>')
class Invoice {
  @PrimaryColumn('int') id!: number;
  @Column('int') walletId!: number;
  @Column('text', { default: 'open' }) status!: string;
  @LockTokenColumn() lockToken!: number;
}

@Entity()
@FencedBy('wallet:<id>')
class Wallet {
  @PrimaryColumn('int') id!: number;
  @Column('int') balance!: number;
  @LockTokenColumn() lockToken!: number;
}

@Injectable()
class Billing {
  readonly charge = jest.fn((_cents: number) => Promise.resolve());

  constructor(readonly manager: EntityManager) {}

  /** It reads the invoice before the lock, only to name its wallet. */
  async collect(id: number) {
    return this.pay(id, (await this.manager.findOneByOrFail(Invoice, { id })).walletId);
  }

  @Idempotent('payment:<id>')
  @Locked(['invoice:<id>', 'wallet:<walletId>'])
  async pay(id: number, walletId: number, @CurrentAttempt() attempt?: Attempt<EntityManager>) {
    const cents = await attempt!.transaction('reserve', async (manager) => {
      await manager.findOneByOrFail(Invoice, { id, status: 'open' });
      const { balance } = await manager.findOneByOrFail(Wallet, { id: walletId });
      await manager.update(Wallet, { id: walletId }, { balance: 0 });
      await manager.update(Invoice, { id }, { status: 'paying' });
      return 1_000 - balance;
    });
    await attempt!.step('charge', cents, this.charge, { onUnknown: 'rerun', keyTtlMs: Infinity });
    await attempt!.transaction('book', async (manager) => {
      await manager.update(Invoice, { id }, { status: 'paid' });
    });
  }

  @Locked(['invoice:<id>', 'wallet:<id>'])
  async payWithoutSteps(id: number) {
    await this.manager.update(Wallet, { id }, { balance: 0 });
    await this.manager.update(Invoice, { id }, { status: 'paid' });
  }
}

describeOnDatabases(['postgres'], 'A payment from a wallet', (start) => {
  const opened = new Opened();
  afterEach(() => jest.restoreAllMocks());

  async function boot() {
    const database = opened.server(await start());
    const entities = [Invoice, Wallet];
    const admin = await database.connect({ entities, synchronize: true });
    await createLockTables(admin);
    await admin.manager.insert(Wallet, { id: 1, balance: 300 });
    await admin.manager.insert(Invoice, { id: 1, walletId: 1 });
    const log = jest.fn();
    for (const level of ['warn', 'error'] as const)
      jest.spyOn(Logger.prototype, level).mockImplementation(log);
    const app = await Test.createTestingModule({
      imports: [
        TypeOrmModule.forRoot({ ...database.source().options, entities }),
        DistributedLockModule.forRoot({ store: database.place, namespace: 'shop' }),
      ],
      providers: [Billing],
    }).compile();
    opened.atEnd(() => app.close());
    const rows = async () => [...(await admin.manager.find(Invoice)), ...(await admin.manager.find(Wallet))];
    const warnings = () => [
      ...warningsIn(log, 'WRITE_IN_WRONG_TRANSACTION'),
      ...warningsIn(log, 'READ_BEFORE_LOCK'),
    ];
    return { billing: (await app.init()).get(Billing), rows, warnings };
  }

  it.each([0, 1])('ends right and without a warning after %d timeouts', async (timeouts) => {
    const { billing, rows, warnings } = await boot();
    for (let failed = 0; failed < timeouts; failed += 1) {
      billing.charge.mockRejectedValueOnce(new Error('timeout'));
      await expect(billing.collect(1)).rejects.toMatchObject({ code: 'IDEMPOTENCY_UNFINISHED' });
    }
    await billing.collect(1);
    expect(await rows()).toMatchObject([{ status: 'paid' }, { balance: 0 }]);
    expect(billing.charge.mock.calls.map(([cents]) => cents)).toEqual(Array(timeouts + 1).fill(700));
    expect(warnings()).toEqual([]);
  });

  it('control: is warned of if nothing finishes it after a crash', async () => {
    const { billing, warnings } = await boot();
    await billing.payWithoutSteps(1);
    expect(warnings()).toEqual([expect.stringContaining('WRITE_IN_WRONG_TRANSACTION')]);
  });
});
