import type { Server } from 'node:http';

import {
  ClassSerializerInterceptor,
  Controller,
  HttpException,
  Injectable,
  Param,
  Post,
  UseInterceptors,
  type INestApplication,
} from '@nestjs/common';
import { Test } from '@nestjs/testing';
import {
  CurrentLease,
  CurrentManager,
  DistributedLockModule,
  IdempotencyKey,
  Idempotent,
  Lease,
  Locked,
  LockService,
  memoryIdempotencyStore,
  memoryStore,
} from 'nestjs-distributed-lock';
import {
  createIdempotencyTable,
  DistributedLockTypeOrmModule,
  fencedTransaction,
  typeormIdempotencyStore,
} from 'nestjs-distributed-lock/typeorm';
import { TypeOrmModule } from '@nestjs/typeorm';
import { Exclude, Expose } from 'class-transformer';
import request from 'supertest';
import {
  BaseEntity,
  Column,
  DataSource,
  Entity,
  EntityManager,
  PrimaryColumn,
  type Repository,
} from 'typeorm';

import { describeOnEachDialect } from '../../support/databases.js';
import { deferred } from '../../support/deferred.js';
import { until } from '../../support/eventually.js';
import { Invoice, InvoiceLine, Label } from '../../support/invoices.js';
import { Owners } from '../../support/owners.js';

const [transactional, settings] = [true, { ttlMs: 60_000, waitMs: 0 }];

@Injectable()
class Billing {
  /** As an injected repository would reach it. */
  labels!: Repository<Label>;
  #runs = 0;

  @Idempotent('pay:<id>', { sharedKey: true, transactional })
  @Locked('invoice:<id>', settings)
  async recordAbove(
    id: string,
    @IdempotencyKey() key?: string,
    @CurrentLease() lease?: Lease,
    @CurrentManager() manager?: EntityManager,
  ): Promise<string> {
    return pay(id, key, lease, manager);
  }

  @Locked('invoice:<id>', settings)
  @Idempotent('pay:<id>', { sharedKey: true, transactional })
  async lockAbove(
    id: string,
    @IdempotencyKey() key?: string,
    @CurrentLease() lease?: Lease,
    @CurrentManager() manager?: EntityManager,
  ): Promise<string> {
    return pay(id, key, lease, manager);
  }

  @Idempotent('label:<name>', {
    sharedKey: true,
    transactional: { claim: 'inside', isolation: 'SERIALIZABLE' },
  })
  async label(name: string, @CurrentManager() manager?: EntityManager): Promise<number> {
    await manager?.insert(Label, { name });
    return (this.#runs += 1);
  }

  @Idempotent('label:<name>', { sharedKey: true, transactional })
  async besides(name: string, @CurrentManager() _manager?: EntityManager): Promise<void> {
    await this.labels.insert({ name });
  }

  @Idempotent('label:<name>', { sharedKey: true, transactional })
  @Locked('label:<name>', settings)
  async besidesUnderLock(name: string, @CurrentManager() _manager?: EntityManager): Promise<void> {
    await this.labels.insert({ name });
  }

  @Idempotent('pay:<id>', { sharedKey: true, transactional: { claim: 'inside' } })
  @Locked('invoice:<id>', settings)
  async claimInside(id: string, @CurrentManager() _manager?: EntityManager): Promise<string> {
    return id;
  }

  /** What the methods that debit do. */
  debit!: () => Promise<string>;

  @Idempotent('debit:<0>', { sharedKey: true, transactional: { claim: 'inside' } })
  async debitInside(_id: string, @CurrentManager() _manager?: EntityManager): Promise<string> {
    return this.debit();
  }

  @Idempotent('debit:<0>', { sharedKey: true, transactional: { claim: 'inside' } })
  @Locked('invoice:<0>', { ttlMs: 60_000, waitMs: 20_000 })
  async debitInsideUnderLock(_id: string, @CurrentManager() _manager?: EntityManager): Promise<string> {
    return this.debit();
  }

  /** Does not use the manager, so this would be a separate transaction. */
  @Idempotent('pay:<id>', { sharedKey: true, transactional })
  @Locked('invoice:<id>', settings)
  async inAnotherTransaction(id: string, @CurrentManager() _manager?: EntityManager): Promise<void> {
    await fencedTransaction((another) => another.insert(Invoice, { id, address: { city: 'Rome' } }));
  }
}

/** The transaction of the call is fenced by its lock, and writes a fenced row. */
async function pay(id: string, key?: string, lease?: Lease, manager?: EntityManager): Promise<string> {
  const work = async (fenced: EntityManager): Promise<string> => {
    expect(fenced.queryRunner).toBe(manager?.queryRunner);
    await fenced.save(fenced.create(Invoice, { id, status: 'PAID', address: { city: 'Rome' } }));
    return `${key} with ${typeof lease?.token}`;
  };
  return fencedTransaction(work, { manager });
}

@Controller('labels')
class Labels {
  @Post(':name')
  @Idempotent({ transactional })
  async add(@Param('name') name: string, @CurrentManager() manager?: EntityManager): Promise<object> {
    await manager?.insert(Label, { name });
    return { name };
  }
}

@Entity()
class Customer extends BaseEntity {
  @PrimaryColumn({ type: 'varchar', length: 60 })
  name!: string;

  @Exclude()
  @Column({ type: 'varchar' })
  password!: string;

  @Expose()
  get greeting(): string {
    return `Dear ${this.name}`;
  }
}

const waitMs = 20_000;

@Controller('customers')
@UseInterceptors(ClassSerializerInterceptor)
class Customers {
  @Post('first/:name')
  @Idempotent({ transactional, waitMs })
  async first(@Param('name') name: string, @CurrentManager() manager?: EntityManager): Promise<unknown> {
    return manager?.save(manager.create(Customer, { name, password: 's3cret' }));
  }

  @Post('inside/:name')
  @Idempotent({ transactional: { claim: 'inside' }, waitMs })
  async inside(@Param('name') name: string, @CurrentManager() manager?: EntityManager): Promise<unknown> {
    return manager?.save(manager.create(Customer, { name, password: 's3cret' }));
  }
}

describeOnEachDialect('@Idempotent({ transactional }) in an application', (start, dialect) => {
  let owners: Owners;
  let app: INestApplication<Server>;
  let billing: Billing;
  let locks: LockService;
  let dataSource: DataSource;
  let store: ReturnType<typeof typeormIdempotencyStore>;

  const entities = [Invoice, InvoiceLine, Label, Customer];

  beforeAll(async () => {
    owners = await Owners.on(await start(), entities);
    const module = await Test.createTestingModule({
      imports: [
        TypeOrmModule.forRootAsync({
          useFactory: () => ({}),
          dataSourceFactory: () => owners.database.connect({ entities }),
        }),
        DistributedLockModule.forRootAsync({
          inject: [DataSource],
          useFactory: async (source: DataSource) => {
            await createIdempotencyTable(source);
            store = typeormIdempotencyStore({ dataSource: source });
            return {
              store: memoryStore(),
              idempotency: { store, caller: 'anybody' },
            };
          },
        }),
        DistributedLockTypeOrmModule.forRoot(),
      ],
      controllers: [Labels, Customers],
      providers: [Billing],
    }).compile();
    app = module.createNestApplication({ logger: false });
    await app.init();
    [billing, locks, dataSource] = [app.get(Billing), app.get(LockService), app.get(DataSource)];
    billing.labels = dataSource.getRepository(Label);
  });
  afterAll(async () => {
    await app.close();
    await owners.stop();
  });

  const statusOf = async (id: string): Promise<string | undefined> =>
    (await dataSource.getRepository(Invoice).findOneBy({ id }))?.status;

  it.each(['recordAbove', 'lockAbove'] as const)(
    'takes record, lock and transaction in this order, whichever stands above (%s)',
    async (method) => {
      expect(await billing[method](method)).toBe(`pay:${method} with number`);
      expect(await statusOf(method)).toBe('PAID');
      const held = await locks.acquire(`invoice:${method}`);
      expect(await billing[method](method)).toBe(`pay:${method} with number`); // no lock is needed to repeat it
      await held.release();
    },
  );

  // SQLite has one connection, so the duplicate does not begin before the decline.
  if (dialect !== 'sqlite')
    it.each(['debitInside', 'debitInsideUnderLock'] as const)(
      'gives a decline to the duplicate that has waited for it, and lets a later try pay (%s)',
      async (method) => {
        const [begun, declined, ended] = [deferred(), deferred(), deferred()];
        billing.debit = async () => {
          billing.debit = () => Promise.resolve('paid');
          begun.resolve();
          await declined.promise;
          throw new HttpException('No funds', 402);
        };
        const call = () => billing[method](method).catch((error: HttpException) => error.getStatus());
        const first = call().finally(ended.resolve);
        await begun.promise;
        // The duplicate's second read follows its wait. It must not fall between the rollback and the note.
        const read = store.read.bind(store);
        const reads = jest.spyOn(store, 'read').mockImplementationOnce(read);
        reads.mockImplementationOnce((...args) => ended.promise.then(() => read(...args)));
        let hasWaitedForLock = false;
        const unsubscribe = locks.events.subscribe(({ type }) => (hasWaitedForLock ||= type === 'waiting'));
        const duplicate = call();
        await until('the duplicate waits', () => hasWaitedForLock || reads.mock.calls.length === 2);
        declined.resolve();
        expect([await first, await duplicate, await call()]).toEqual([402, 402, 'paid']);
        unsubscribe();
        reads.mockRestore();
      },
    );

  if (dialect === 'postgres')
    it("keeps a stale owner's claim from the table of records, where it would block the successor", async () => {
      const other = await owners.database.connect();
      // A sequence also counts the claims that are rolled back.
      await other.query(`CREATE SEQUENCE claims;
        CREATE FUNCTION count_claim() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM nextval('claims'); RETURN NEW; END $$;
        CREATE TRIGGER count_claim BEFORE INSERT ON idempotency_record FOR EACH ROW EXECUTE FUNCTION count_claim()`);
      const claims = () => other.query('SELECT last_value, is_called FROM claims');
      await billing.claimInside('rightful');
      const before = await claims();
      dataSource.subscribers.push({
        beforeTransactionStart: () =>
          other.query(`UPDATE lock_fence SET token = token + 1 WHERE key LIKE '%:stale'`),
      });
      const stale = billing.claimInside('stale').finally(() => dataSource.subscribers.pop());

      await expect(stale).rejects.toMatchObject({ code: 'FENCED_OUT' });
      expect([before[0].is_called, await claims()]).toEqual([true, before]);
    });

  it.each(['recordAbove', 'lockAbove'] as const)(
    'frees the record when the lock is busy, and has begun nothing (%s)',
    async (method) => {
      const id = `${method}-busy`;
      const held = await locks.acquire(`invoice:${id}`);
      await expect(billing[method](id)).rejects.toMatchObject({
        code: 'LOCK_TIMEOUT',
        outcome: 'not-started',
      });
      expect(await statusOf(id)).toBeUndefined();
      await held.release();
      expect(await billing[method](id)).toBe(`pay:${id} with number`);
    },
  );

  it('runs once where the claim is in the transaction, at a level of its own', async () => {
    expect([await billing.label('red'), await billing.label('red')]).toEqual([1, 1]);
    expect(await dataSource.getRepository(Label).countBy({ name: 'red' })).toBe(1);
  });

  if (dialect === 'sqlite') {
    it.each(['besides', 'besidesUnderLock', 'inAnotherTransaction'] as const)(
      'allows every write, because all share one connection (%s)',
      async (method) => {
        expect(await billing[method](method)).toBeUndefined();
      },
    );
  } else {
    it.each(['besides', 'besidesUnderLock'] as const)(
      'rejects what an injected repository writes beside the transaction (%s)',
      async (method) => {
        const beside = billing[method](method);
        await expect(beside).rejects.toMatchObject({
          code: 'OUTSIDE_TRANSACTION',
          message: expect.stringContaining('@CurrentManager() manager') as string,
        });
        expect(await dataSource.getRepository(Label).countBy({ name: method })).toBe(0);
      },
    );

    it('rejects what another transaction writes under the lock of the call', async () => {
      const beside = billing.inAnotherTransaction('beside');
      await expect(beside).rejects.toMatchObject({
        code: 'OUTSIDE_TRANSACTION',
        message: expect.stringContaining('fencedTransaction(work, { manager })') as string,
      });
      expect(await statusOf('beside')).toBeUndefined();
    });
  }

  it('gives a repeated request the response that was committed with the effect', async () => {
    const post = () => request(app.getHttpServer()).post('/labels/green').set('Idempotency-Key', 'k1');
    const [first, second] = [await post(), await post()];
    expect([first.status, second.status]).toEqual([201, 201]);
    expect(second.body).toEqual({ name: 'green' });
    expect([first, second].map(({ headers }) => headers['idempotency-status'])).toEqual([
      'created',
      'replayed',
    ]);
    expect(await dataSource.getRepository(Label).countBy({ name: 'green' })).toBe(1);
  });

  it.each(['first', 'inside'])(
    'gives requests that come at once, and later ones, the entity as it was sent (claim: %s)',
    async (claim) => {
      const post = async (): Promise<string> => {
        const path = `/customers/${claim}/${claim}`;
        const { status, text } = await request(app.getHttpServer()).post(path).set('Idempotency-Key', 'k1');
        return `${status} ${text}`;
      };
      const responses = [...(await Promise.all([post(), post(), post()])), await post()];
      expect(responses).toEqual(Array(4).fill(`201 {"name":"${claim}","greeting":"Dear ${claim}"}`));
      expect(await dataSource.getRepository(Customer).countBy({ name: claim })).toBe(1);
    },
  );
});

it('@Idempotent({ transactional }) does not boot on a store outside the database, and names the fix', async () => {
  const module = Test.createTestingModule({
    imports: [
      DistributedLockModule.forRoot({
        store: memoryStore(),
        idempotency: { store: memoryIdempotencyStore() },
      }),
    ],
    providers: [Billing],
  });
  await expect(module.compile()).rejects.toThrow(/store is "memory". Set .*typeormIdempotencyStore/s);
});
