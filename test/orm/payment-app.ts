/* A Nest application that pays under a lock and an idempotency key, on any ORM and in any nesting. failures.full.spec.ts runs it. */
import { type DynamicModule, Injectable, type ModuleMetadata, type Type } from '@nestjs/common';
import { Test } from '@nestjs/testing';
import {
  ClsPluginTransactional,
  getTransactionHostToken,
  Transactional,
  type TransactionHost,
} from '@nestjs-cls/transactional';
import { TransactionalAdapterTypeOrm } from '@nestjs-cls/transactional-adapter-typeorm';
import { ClsModule } from 'nestjs-cls';
import {
  DistributedLockModule,
  IdempotencyService,
  Idempotent,
  Locked,
  LockService,
  type LockStore,
} from 'nestjs-distributed-lock';
import { FencedDatabase, FencedTransactionalAdapter } from 'nestjs-distributed-lock/orm';
import {
  DistributedLockTypeOrmModule,
  FencedBy,
  fencedTransaction,
  LockTokenColumn,
  typeormIdempotencyStore,
} from 'nestjs-distributed-lock/typeorm';
import { Column, DataSource, Entity, type EntityManager, PrimaryColumn } from 'typeorm';

import type { DatabaseKind } from '../support/databases.js';
import { inRotation } from '../support/rotation.js';
import { databaseAt } from '../support/store-places.js';
import { driver, LIBRARIES, type Library } from './libraries.js';

export const POOL_SIZE = 2;
/** Ends the waits of a frozen owner and of an exhausted pool. The TTL is so long that no expiry can hide a lock that stays held. */
export const IDLE_LIMIT_MS = 4_000;
const TTL_MS = 600_000;

@Entity('account')
@FencedBy('account:<id>')
export class Account {
  @PrimaryColumn({ type: 'int' })
  id!: number;

  @Column({ type: 'int' })
  balance!: number;

  @LockTokenColumn()
  lockToken!: number;
}

export type Work = (tx: unknown) => Promise<void>;

/** Where the application finds its servers. */
export interface Servers {
  readonly kind: DatabaseKind;
  readonly url: string;
  /** The ORM's pool connects here. */
  readonly poolUrl: string;
  readonly lockStore: LockStore;
  readonly poolSize?: number;
  readonly idleLimitMs?: number;
  /** The driver's timeout for each statement of the ORM. See {@link hasQueryTimeout}. */
  readonly queryTimeoutMs?: number;
  /** Whether calls with `transactional: true` are possible. */
  readonly hasTransactionalCalls?: boolean;
}

/** What TypeORM and the adapters have in common. */
interface Orm {
  /** The client outside any transaction. */
  readonly main: unknown;
  /** Whether the fence also connects to `poolUrl`. */
  readonly fenceUsesPoolUrl: boolean;
  read(tx: unknown, id: number): Promise<number | undefined>;
  write(tx: unknown, id: number, balance: number): PromiseLike<unknown>;
  /** A transaction that does not involve this library. */
  plainTransaction(work: (query: (sql: string) => Promise<unknown>) => Promise<void>): Promise<void>;
}

export interface Wiring extends Orm {
  readonly recordStore?: ReturnType<typeof typeormIdempotencyStore>;
  readonly defersWrites?: boolean;
  add(tx: unknown, id: number, amount: number): PromiseLike<unknown>;
  nested?(tx: unknown, work: Work): Promise<void>;
  readonly imports: NonNullable<ModuleMetadata['imports']>;
  readonly clsAdapter: ConstructorParameters<typeof ClsPluginTransactional>[0]['adapter'];
  transactionUnderLock(work: Work): Promise<void>;
  transactionWithoutLock(work: Work): Promise<void>;
  close(): Promise<void>;
}

export type Wire = (servers: Servers, connectionName: string) => Promise<Wiring>;

function globalModule(providers: NonNullable<DynamicModule['providers']>): DynamicModule {
  return { module: class DatabaseModule {}, global: true, providers, exports: providers };
}

const typeorm: Wire = async (servers, connectionName) => {
  const { kind, poolUrl, poolSize = POOL_SIZE, idleLimitMs = IDLE_LIMIT_MS, queryTimeoutMs } = servers;
  const timeout =
    kind === 'postgres'
      ? { extra: { query_timeout: queryTimeoutMs } }
      : { enableQueryTimeout: true, maxQueryExecutionTime: queryTimeoutMs };
  const dataSource = await databaseAt(poolUrl.replace('mysql:', `${kind}:`), {
    entities: [Account],
    poolSize,
    ...(queryTimeoutMs ? timeout : {}),
  }).initialize();
  return {
    main: dataSource.manager,
    fenceUsesPoolUrl: true,
    recordStore: servers.hasTransactionalCalls ? typeormIdempotencyStore({ dataSource }) : undefined,
    imports: [
      globalModule([{ provide: DataSource, useValue: dataSource }]),
      DistributedLockTypeOrmModule.forRootAsync({
        inject: [getTransactionHostToken(connectionName)],
        useFactory: (host: TransactionHost<TransactionalAdapterTypeOrm>) => ({
          idleLimitMs,
          currentManager: () => host.tx,
        }),
      }),
    ],
    clsAdapter: new TransactionalAdapterTypeOrm({ dataSourceToken: DataSource }),
    read: async (tx, id) => (await (tx as EntityManager).findOneBy(Account, { id }))?.balance,
    write: (tx, id, balance) => (tx as EntityManager).update(Account, { id }, { balance }),
    add: (tx, id, amount) => (tx as EntityManager).increment(Account, { id }, 'balance', amount),
    nested: (tx, work) => (tx as EntityManager).transaction(work),
    plainTransaction: (work) => dataSource.transaction((manager) => work((sql) => manager.query(sql))),
    transactionUnderLock: (work) => fencedTransaction(work, { dataSource }),
    transactionWithoutLock: (work) => dataSource.transaction(work),
    close: async () => void (dataSource.isInitialized && (await dataSource.destroy())),
  };
};

export const adapted =
  (library: Library): Wire =>
  async (servers) => {
    const { kind, url, poolUrl, poolSize = POOL_SIZE, idleLimitMs = IDLE_LIMIT_MS, queryTimeoutMs } = servers;
    const client = await library(
      queryTimeoutMs ? `${poolUrl}?query_timeout=${queryTimeoutMs}` : poolUrl,
      kind,
      poolSize,
    );
    const { adapter, main } = client;
    const keys = ['account:<id>'];
    const options = { adapter, database: url, keys, unguardedKeys: keys, idleLimitMs };
    let db: FencedDatabase<unknown>;
    const useFactory = (locks: LockService, idempotency: IdempotencyService) =>
      (db = new FencedDatabase({ ...options, locks, ...(servers.hasTransactionalCalls && { idempotency }) }));
    return {
      ...client,
      fenceUsesPoolUrl: false,
      add: (tx, id, amount) =>
        client.execute(tx, `UPDATE account SET balance = balance + ${amount} WHERE id = ${id}`),
      imports: [
        globalModule([
          { provide: 'client', useValue: main },
          { provide: FencedDatabase, inject: [LockService, IdempotencyService], useFactory },
        ]),
      ],
      clsAdapter: new FencedTransactionalAdapter({ databaseToken: FencedDatabase, clientToken: 'client' }),
      plainTransaction: (work) =>
        adapter.transaction({ isolation: undefined, guard: (send) => send() }, (_tx, query) =>
          work(async (sql) => (await query(sql, [])).rows),
        ),
      transactionUnderLock: (work) => db.transaction(work),
      transactionWithoutLock: (work) => db.transaction(work, { requireLock: false }),
    };
  };

export const ORMS: Readonly<Record<string, Wire>> = {
  TypeORM: typeorm,
  'the driver': adapted(driver),
  ...Object.fromEntries(Object.entries(LIBRARIES).map(([name, library]) => [name, adapted(library)])),
};

/** The names of all {@link ORMS}. In CI, the libraries with an adapter take turns. */
export const ORMS_IN_ROTATION = ['TypeORM', 'the driver', ...inRotation(Object.keys(LIBRARIES), 2)];

/** postgres.js has no such timeout. That of mysql2 is set for each statement, which only TypeORM does by itself. */
export function hasQueryTimeout(orm: string, kind: DatabaseKind): boolean {
  return kind === 'postgres' ? !orm.endsWith('postgres.js') : orm === 'TypeORM';
}

export const NESTINGS = {
  'the lock outside': 'lockOutside',
  'the transaction outside': 'transactionOutside',
  '@Transactional() below @Locked': 'transactionalBelow',
  '@Transactional() above @Locked': 'transactionalAbove',
} as const;

export interface PaymentApp {
  readonly orm: Orm;
  readonly locks: LockService;
  readonly idempotency: IdempotencyService;
  /** Runs `work` in a transaction, under the lock `account:<id>` and the idempotency key `payment:<id>`. */
  pay(id: number, work: Work): Promise<string>;
  /** Runs `work` in a fenced transaction under the lock, without an idempotency key and without waiting for the lock. */
  update(id: number, work: Work): Promise<void>;
  close(): Promise<void>;
}

let lastConnection = 0;

/** nestjs-cls keeps its hosts in a static map, so applications of one process need different names. */
export function newConnectionName(): string {
  return `payments-${(lastConnection += 1)}`;
}

export async function startModule(servers: Servers, wiring: Wiring, connectionName: string, service: Type) {
  const module = await Test.createTestingModule({
    imports: [
      DistributedLockModule.forRoot({
        store: () => servers.lockStore,
        namespace: 'shop',
        defaults: { ttlMs: TTL_MS },
        idempotency: { store: wiring.recordStore ?? servers.url, defaults: { leaseMs: TTL_MS } },
      }),
      ...wiring.imports,
      ClsModule.forRoot({
        global: true,
        plugins: [new ClsPluginTransactional({ connectionName, adapter: wiring.clsAdapter })],
      }),
    ],
    providers: [service],
  }).compile();
  await module.init();
  const host = module.get<TransactionHost>(getTransactionHostToken(connectionName));
  return { module, host };
}

export async function startPaymentApp(
  servers: Servers,
  orm: keyof typeof ORMS,
  nesting: keyof typeof NESTINGS,
): Promise<PaymentApp> {
  const connectionName = newConnectionName();
  const wiring = await ORMS[orm]!(servers, connectionName);
  const Lock = Locked('account:<0>');
  const Once = Idempotent('payment:<0>', {
    sharedKey: true,
    fingerprint: false,
    onCrash: 'reject',
    waitMs: 0,
  });
  const paid = (work: Promise<void>) => work.then(() => 'paid');

  @Injectable()
  class Payments {
    @Once
    @Lock
    async lockOutside(_id: number, work: Work): Promise<string> {
      return paid(wiring.transactionUnderLock(work));
    }

    async transactionOutside(id: number, work: Work): Promise<string> {
      let result = '';
      await wiring.transactionWithoutLock(async (tx) => void (result = await this.within(id, work, tx)));
      return result;
    }

    @Once
    @Lock
    async within(_id: number, work: Work, tx: unknown): Promise<string> {
      return paid(work(tx));
    }

    @Once
    @Lock
    @Transactional(connectionName)
    async transactionalBelow(_id: number, work: Work): Promise<string> {
      return paid(work(host.tx));
    }

    @Transactional(connectionName)
    @Once
    @Lock
    async transactionalAbove(_id: number, work: Work): Promise<string> {
      return paid(work(host.tx));
    }
  }

  const { module, host } = await startModule(servers, wiring, connectionName, Payments);
  const [locks, payments] = [module.get(LockService), module.get(Payments)];
  return {
    orm: wiring,
    locks,
    idempotency: module.get(IdempotencyService),
    pay: (id, work) => payments[NESTINGS[nesting]](id, work),
    update: (id, work) =>
      locks.withLock(`account:${id}`, { waitMs: 0 }, () => wiring.transactionUnderLock(work)),
    close: () => module.close().finally(() => wiring.close()),
  };
}
