import type { DynamicModule, Provider, Type } from '@nestjs/common';
import { Test, type TestingModule } from '@nestjs/testing';
import { TypeOrmModule } from '@nestjs/typeorm';
import { DistributedLockModule, LockService, type LockEvent } from 'nestjs-distributed-lock';
import { redisIdempotencyStore, redisStore } from 'nestjs-distributed-lock/redis';
import {
  createLockTables,
  DistributedLockTypeOrmModule,
  typeormIdempotencyStore,
} from 'nestjs-distributed-lock/typeorm';
import { DataSource } from 'typeorm';

import { startPostgres, startRedis } from '../../../support/servers/index.js';
import { Invoice, InvoiceLine, Label } from '../../../support/invoices.js';

export interface Parts {
  readonly providers: readonly Provider[];
  readonly imports?: readonly (DynamicModule | Type)[];
  /** Adapts the DataSource as another library requires. */
  readonly prepare?: (dataSource: DataSource) => DataSource;
  /** Where idempotent calls are recorded. Transactional ones need the database. Default Redis. */
  readonly records?: 'redis' | 'postgres';
}

/** A typical Nest application, with its locks in Redis and its invoices in PostgreSQL. */
export interface Application {
  readonly locks: LockService;
  readonly events: readonly LockEvent[];
  /** The same database without guards: what any other client would see there. */
  readonly database: DataSource;
  /** Opens another DataSource on the same database, without a guard. */
  connect(): Promise<DataSource>;
  get<T>(provider: Type<T>): T;
  stop(): Promise<void>;
}

const ENTITIES = [Invoice, InvoiceLine, Label];

export async function startApplication(parts: Parts): Promise<Application> {
  const [redis, postgres] = await Promise.all([startRedis(), startPostgres()]);
  const connect = (options: { readonly synchronize?: boolean } = {}): Promise<DataSource> =>
    new DataSource({ type: 'postgres', url: postgres.url, entities: ENTITIES, ...options }).initialize();
  const database = await connect({ synchronize: true });
  await createLockTables(database);
  const module = await startModule(redis.url, await connect(), parts);
  const locks = module.get(LockService);
  const events: LockEvent[] = [];
  locks.events.subscribe((event) => void events.push(event));
  return {
    locks,
    events,
    database,
    connect,
    get: (provider) => module.get(provider),
    stop: async () => {
      await module.close();
      await database.destroy();
      await Promise.all([redis.stop(), postgres.stop()]);
    },
  };
}

function startModule(
  redisUrl: string,
  dataSource: DataSource,
  { providers, imports = [], prepare, records = 'redis' }: Parts,
): Promise<TestingModule> {
  const inRedis = records === 'redis';
  return Test.createTestingModule({
    imports: [
      TypeOrmModule.forRootAsync({
        useFactory: () => ({}),
        dataSourceFactory: async () => prepare?.(dataSource) ?? dataSource,
      }),
      TypeOrmModule.forFeature(ENTITIES),
      DistributedLockModule.forRoot({
        store: redisStore({ url: redisUrl }),
        idempotency: {
          store: inRedis ? redisIdempotencyStore({ url: redisUrl }) : typeormIdempotencyStore({ dataSource }),
        },
      }),
      DistributedLockTypeOrmModule.forRoot(),
      ...imports,
    ],
    providers: [...providers],
  })
    .compile()
    .then((module) => module.init());
}

let lastId = 0;

/** Inserts invoices that no other test uses, and returns their ids. */
export async function newInvoices({ database }: Application, count: number): Promise<string[]> {
  const ids = Array.from({ length: count }, () => `${++lastId}`);
  await database.getRepository(Invoice).insert(ids.map((id) => ({ id, address: { city: 'Rome' } })));
  return ids;
}

/** The stored `paid` amounts of these invoices, in the order of `ids`. */
export async function paid({ database }: Application, ids: readonly string[]): Promise<number[]> {
  const rows: { id: string; paid: number }[] = await database.query('SELECT id, paid FROM invoice');
  const amounts = new Map(rows.map(({ id, paid }) => [id, paid]));
  return ids.map((id) => amounts.get(id) ?? NaN);
}
