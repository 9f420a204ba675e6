import { Injectable } from '@nestjs/common';
import type { TestingModule } from '@nestjs/testing';
import { getDataSourceToken, InjectRepository } from '@nestjs/typeorm';
import { Transactional as ClsTransactional, ClsPluginTransactional } from '@nestjs-cls/transactional';
import { TransactionHost } from '@nestjs-cls/transactional';
import { TransactionalAdapterTypeOrm } from '@nestjs-cls/transactional-adapter-typeorm';
import { ClsModule } from 'nestjs-cls';
import PQueue from 'p-queue-9';
import { DataSource, Repository } from 'typeorm';
import {
  addTransactionalDataSource,
  deleteDataSourceByName,
  initializeTransactionalContext,
  StorageDriver,
  Transactional,
} from 'typeorm-transactional';

import {
  CurrentLease,
  IdempotencyService,
  Idempotent,
  keepContext,
  Lease,
  Locked,
  LockService,
} from 'nestjs-distributed-lock';
import { DistributedLockTypeOrmModule } from 'nestjs-distributed-lock/typeorm';

import { describeOnDatabases, describeOnEachDialect } from '../../support/databases.js';
import { Invoice, Label } from '../../support/invoices.js';
import { Owners, seed, type Owner } from '../../support/owners.js';
import { deferred } from '../../support/deferred.js';
import { startBilling, type Billing } from './transaction-libraries.js';

/**
 * Builds the methods of {@link Billing} that all test applications share, with the `@Transactional` decorator of one
 * library.
 */
function decoratedMethods(Transactional: () => MethodDecorator) {
  class DecoratedMethods {
    @Locked('invoice:<0>')
    @Transactional()
    async lockedFirst(
      _id: string,
      work: (lease?: Lease) => Promise<unknown>,
      @CurrentLease() lease?: Lease,
    ): Promise<unknown> {
      return work(lease);
    }

    @Transactional()
    @Locked('invoice:<0>')
    async transactionFirst(_id: string, work: () => Promise<unknown>): Promise<unknown> {
      return work();
    }

    @Locked('invoice:<0>')
    @Idempotent('settle:<0>', { fingerprint: false })
    @Transactional()
    async idempotentFirst(_id: string, work: () => Promise<unknown>): Promise<unknown> {
      return work();
    }

    @Transactional()
    @Idempotent('settle-inside:<0>', { fingerprint: false })
    async transactionAboveIdempotent(_id: string, work: () => Promise<unknown>): Promise<unknown> {
      return work();
    }
  }
  return DecoratedMethods;
}

@Injectable()
class BillingOfTypeOrmTransactional extends decoratedMethods(Transactional) implements Billing {
  constructor(
    @InjectRepository(Invoice) private readonly invoices: Repository<Invoice>,
    @InjectRepository(Label) private readonly labels: Repository<Label>,
  ) {
    super();
  }

  async settle(id: string): Promise<unknown> {
    const invoice = await this.invoices.findOneByOrFail({ id });
    return this.invoices.save(Object.assign(invoice, { status: 'SETTLED' }));
  }

  label(name: string): Promise<unknown> {
    return this.labels.insert({ name });
  }
}

@Injectable()
class BillingOfNestjsCls extends decoratedMethods(ClsTransactional) implements Billing {
  constructor(private readonly host: TransactionHost<TransactionalAdapterTypeOrm>) {
    super();
  }

  async settle(id: string): Promise<unknown> {
    const invoice = await this.host.tx.findOneByOrFail(Invoice, { id });
    return this.host.tx.save(Object.assign(invoice, { status: 'SETTLED' }));
  }

  label(name: string): Promise<unknown> {
    return this.host.tx.insert(Label, { name });
  }
}

const libraries = {
  'typeorm-transactional': {
    service: BillingOfTypeOrmTransactional,
    prepare: addTransactionalDataSource,
    begin: () => void initializeTransactionalContext({ storageDriver: StorageDriver.ASYNC_LOCAL_STORAGE }),
    end: () => void deleteDataSourceByName('default'),
  },
  '@nestjs-cls/transactional': {
    service: BillingOfNestjsCls,
    prepare: <D>(dataSource: D): D => dataSource,
    imports: [
      ClsModule.forRoot({
        plugins: [
          new ClsPluginTransactional({
            adapter: new TransactionalAdapterTypeOrm({ dataSourceToken: getDataSourceToken() }),
          }),
        ],
      }),
    ],
    begin: () => undefined,
    end: () => undefined,
  },
};

/** The guard's configuration for each transaction library, as docs/fencing/transactional.md shows it. */
const explicitGuards = {
  'typeorm-transactional': DistributedLockTypeOrmModule.forRootAsync({
    inject: [DataSource],
    useFactory: (dataSource: DataSource) => ({
      currentManager: () => dataSource.manager,
    }),
  }),
  '@nestjs-cls/transactional': DistributedLockTypeOrmModule.forRootAsync({
    inject: [TransactionHost],
    useFactory: (host: TransactionHost<TransactionalAdapterTypeOrm>) => ({
      currentManager: () => host.tx,
    }),
  }),
};

describeOnDatabases(['postgres'], 'Explicit resume through currentManager', (start) => {
  it.each(Object.keys(libraries) as (keyof typeof libraries)[])('works with %s', async (library) => {
    const { begin, end, ...wiring } = libraries[library];
    const owners = await Owners.on(await start());
    const reader = await owners.add();
    await seed(reader, 'b');
    begin();
    const module = await startBilling(owners, { ...wiring, guard: explicitGuards[library] });
    try {
      const billing = module.get<Billing>(wiring.service);
      const locked = (work: () => Promise<unknown>) => module.get(LockService).withLock('invoice:b', work);
      const bypass = async () => {
        const runner = module.get(DataSource).createQueryRunner();
        await runner.query('SELECT 1').finally(() => runner.release());
      };
      await billing.transactionFirst('a', async () => {
        await locked(() => billing.label('first'));
        await expect(locked(bypass)).rejects.toMatchObject({ code: 'OUTSIDE_TRANSACTION' });
        await locked(() => billing.settle('b'));
      });
      expect(await reader.repository(Invoice).findOneBy({ id: 'b' })).toMatchObject({ status: 'SETTLED' });
    } finally {
      await module.close();
      end();
      await owners.stop();
    }
  });
});

describeOnEachDialect('An application whose transactions are begun', (start, dialect) => {
  let owners: Owners;
  let successor: Owner;
  let lastId = 0;
  let id: string;

  beforeAll(async () => {
    owners = await Owners.on(await start());
    successor = await owners.add();
  });
  beforeEach(() => seed(successor, (id = `${++lastId}`)));
  afterAll(() => owners.stop());

  for (const [library, { begin, end, ...wiring }] of Object.entries(libraries)) {
    describe(`by ${library}`, () => {
      let module: TestingModule;
      let billing: Billing;

      beforeAll(async () => {
        begin();
        module = await startBilling(owners, wiring);
        billing = module.get<Billing>(wiring.service);
      });
      afterAll(async () => {
        await module.close();
        end();
      });

      const status = async (): Promise<string> =>
        (await successor.repository(Invoice).findOneByOrFail({ id })).status;
      const labels = (name: string): Promise<number> => successor.repository(Label).countBy({ name });

      const tooLate = {
        code: 'LOCK_INSIDE_TRANSACTION',
        message: expect.stringMatching(
          /Lock first, then begin: put @Locked above @Transactional.*keepContext\(queue\)/,
        ) as string,
      };

      it('runs @Transactional above @Locked', async () => {
        const name = `too late ${library} ${id}`;
        const call = billing.transactionFirst(id, async () => {
          await billing.label(name);
          await billing.settle(id);
        });
        // The call is rejected on SQLite. All calls share one query runner there, so the transaction's manager would
        // have to be passed explicitly.
        const [outcome] = await Promise.allSettled([call]);
        expect(outcome).toMatchObject(dialect === 'sqlite' ? { reason: tooLate } : { status: 'fulfilled' });
        expect([await status(), await labels(name)]).toEqual(
          dialect === 'sqlite' ? ['READY', 0] : ['SETTLED', 1],
        );
        await (await owners.hold(successor, `invoice:${id}`)).release();
      });

      it('runs @Locked above @Transactional in one transaction, which commits or rolls back as a whole', async () => {
        await billing.lockedFirst(id, async () => {
          await billing.label(`kept ${library} ${id}`);
          await billing.settle(id);
        });
        expect([await status(), await labels(`kept ${library} ${id}`)]).toEqual(['SETTLED', 1]);
        const failing = billing.lockedFirst(id, async () => {
          await billing.label(`undone ${library} ${id}`);
          throw new Error('the gateway said no');
        });
        await expect(failing).rejects.toThrow('the gateway said no');
        expect(await labels(`undone ${library} ${id}`)).toBe(0);
      });

      it('keeps the record of @Idempotent above @Transactional only when that has committed (either order with @Locked)', async () => {
        const settle = async (): Promise<string> => {
          await billing.settle(id);
          await billing.label(`once ${library} ${id}`);
          return 'settled';
        };
        const failing = billing.idempotentFirst(id, async () => {
          await settle();
          throw new Error('the gateway said no');
        });
        await expect(failing).rejects.toThrow('the gateway said no');
        expect([await status(), await labels(`once ${library} ${id}`)]).toEqual(['READY', 0]);
        expect(await billing.idempotentFirst(id, settle)).toBe('settled');
        expect(await billing.idempotentFirst(id, settle)).toBe('settled');
        expect([await status(), await labels(`once ${library} ${id}`)]).toEqual(['SETTLED', 1]);
      });

      it('runs @Transactional above @Idempotent once', async () => {
        const name = `outer ${library} ${id}`;
        const work = async (): Promise<void> => void (await billing.label(name));
        await billing.transactionAboveIdempotent(id, work);
        await billing.transactionAboveIdempotent(id, work);
        expect(await labels(name)).toBe(1);
        expect(await module.get(IdempotencyService).inspect(`settle-inside:${id}`)).toMatchObject({
          state: 'done',
        });
      });

      it('enters a hold with its lease, inside the transaction', async () => {
        const locks = module.get(LockService);
        await billing.lockedFirst(id, (lease) =>
          locks.withLock(`invoice:${id}`, { lease }, () => billing.settle(id)),
        );
        expect(await status()).toBe('SETTLED');
      });

      it('does not commit for a stale owner whose write was rejected, also when user code swallows that', async () => {
        const name = `stale ${library} ${id}`;
        const stale = await module.get(LockService).acquire(`invoice:${id}`, { ttlMs: 120_000 });
        const current = await owners.takeOver(stale, successor);
        const work = async (): Promise<void> => {
          await billing.label(name);
          await billing.settle(id).catch(() => undefined);
        };
        await expect(billing.lockedFirst(id, work, stale)).rejects.toMatchObject({ code: 'FENCED_OUT' });
        await Promise.all([stale.release(), current.release()]);
        expect([await status(), await labels(name)]).toEqual(['READY', 0]);
      });

      it('does not commit once the lease is lost', async () => {
        const locks = module.get(LockService);
        const lease = await locks.acquire(`invoice:${id}`, { ttlMs: 120_000 });
        const work = async (): Promise<void> => {
          await billing.settle(id);
          lease.lose('expired');
        };
        await expect(billing.lockedFirst(id, work, lease)).rejects.toMatchObject({ code: 'LEASE_LOST' });
        expect(await status()).toBe('READY');
        await lease.release();
      });

      describe('when a queue starts a request inside the transaction of another one', () => {
        /**
         * Queues a locked call behind a task of another locked call, so that the other call's task starts it. Returns
         * the queued call's outcome, and the status of both calls' invoices.
         */
        async function behind(queue: PQueue, otherWaits: boolean): Promise<readonly unknown[]> {
          const otherId = `${id}-other`;
          await seed(successor, otherId);
          const [working, queued, ended] = [deferred(), deferred(), deferred()];
          const other = billing.lockedFirst(otherId, async () => {
            await billing.settle(otherId);
            await queue.add(async () => {
              working.resolve();
              await queued.promise;
            });
            if (otherWaits) await ended.promise;
          });
          await working.promise;
          const request = queue.add(() => billing.lockedFirst(id, () => billing.settle(id)));
          const outcome = request.then(
            () => 'done',
            (error: unknown) => error,
          );
          queued.resolve();
          void outcome.then(ended.resolve);
          await other;
          const { status: ofOther } = await successor.repository(Invoice).findOneByOrFail({ id: otherId });
          return [await outcome, await status(), ofOther];
        }

        it('rejects its write, which the library leads there, and says how to wrap the queue', async () => {
          const [outcome, ...both] = await behind(new PQueue({ concurrency: 1 }), true);
          expect(outcome).toMatchObject(tooLate);
          expect(both).toEqual(['READY', 'SETTLED']);
        });

        it('gives it a transaction of its own when the queue is wrapped', async () => {
          const queue = keepContext(new PQueue({ concurrency: 1 }));
          // On SQLite the other request must not wait for this one, because its open transaction would block the only
          // writer.
          expect(await behind(queue, dialect !== 'sqlite')).toEqual(['done', 'SETTLED', 'SETTLED']);
        });
      });
    });
  }
});
