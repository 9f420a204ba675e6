import { Module, type DynamicModule, type INestApplicationContext, type Type } from '@nestjs/common';
import { TypeOrmModule } from '@nestjs/typeorm';
import { DistributedLockModule } from 'nestjs-distributed-lock';
import { DistributedLockTypeOrmModule, typeormIdempotencyStore } from 'nestjs-distributed-lock/typeorm';
import { DataSource, type DataSourceOptions } from 'typeorm';

import { lockDatabase } from '../../apps/demo-harness/src/storage/data-source-options.js';
import { lockStore } from '../../apps/demo-harness/src/storage/lock-store.js';
import { recordStore } from '../../apps/demo-harness/src/storage/record-store.js';
import type { StorageSettings } from '../../apps/demo-harness/src/storage/storage-settings.js';
import { BareTtlLock } from '../../apps/demo-harness/src/unsafe/bare-ttl-lock.js';
import { Account, type Payment, type PaymentWay } from './account.entity.js';
import {
  FencingCashier,
  SavingCashier,
  TransactionalCashier,
  UnsafeCashier,
  type Cashier,
} from './cashiers.js';
import type { WorkerOrder } from './messages.js';

const CONNECTIONS = 10;
/** The default, 5, is for calls that kill their process. Here other things kill it, and one payment may meet many of them. */
const MOST_ATTEMPTS = 50;

const CASHIERS: Readonly<Record<PaymentWay, Type<Cashier>>> = {
  saved: SavingCashier,
  fenced: FencingCashier,
  transactional: TransactionalCashier,
};

/** A payment and its record can only share a transaction where they share a database. */
export function waysOn({ records }: StorageSettings): readonly PaymentWay[] {
  return records.kind === 'redis' ? ['saved', 'fenced'] : ['saved', 'fenced', 'transactional'];
}

export function accountDatabase({ data }: StorageSettings): DataSourceOptions {
  return { ...lockDatabase(data), entities: [Account], poolSize: CONNECTIONS } as DataSourceOptions;
}

/** The application of a worker process. */
@Module({})
export class WorkerModule {
  static for(order: WorkerOrder): DynamicModule {
    return { module: WorkerModule, ...(order.unsafe ? unsafeParts(order) : safeParts(order)) };
  }
}

export function cashierOf(app: INestApplicationContext, { way }: Payment): Cashier {
  return app.get(CASHIERS[way]);
}

function safeParts({ storage, leaseMs }: WorkerOrder): Omit<DynamicModule, 'module'> {
  return {
    imports: [
      ...database(storage),
      DistributedLockModule.forRootAsync({
        inject: [DataSource],
        useFactory: (dataSource: DataSource) => ({
          store: lockStore(storage.locks),
          defaults: { ttlMs: leaseMs, waitMs: 2 * leaseMs },
          idempotency: {
            store:
              storage.records.kind === 'redis'
                ? recordStore(storage)
                : typeormIdempotencyStore({ dataSource }),
            defaults: { leaseMs, waitMs: leaseMs, maxAttempts: MOST_ATTEMPTS },
          },
          namespace: storage.namespace,
        }),
      }),
      DistributedLockTypeOrmModule.forRoot(),
    ],
    providers: waysOn(storage).map((way) => CASHIERS[way]),
  };
}

function unsafeParts({ storage, leaseMs }: WorkerOrder): Omit<DynamicModule, 'module'> {
  const times = { ttlMs: leaseMs, waitMs: 2 * leaseMs };
  return {
    imports: database(storage),
    providers: [
      ...waysOn(storage).map((way) => ({ provide: CASHIERS[way], useClass: UnsafeCashier })),
      {
        provide: BareTtlLock,
        useFactory: () => new BareTtlLock(lockStore(storage.locks), times, () => undefined),
      },
    ],
  };
}

/** A server that is away for some seconds while this process starts is waited for. */
function database(storage: StorageSettings): DynamicModule[] {
  return [
    TypeOrmModule.forRoot({ ...accountDatabase(storage), retryAttempts: 100, retryDelay: 200 }),
    TypeOrmModule.forFeature([Account]),
  ];
}
