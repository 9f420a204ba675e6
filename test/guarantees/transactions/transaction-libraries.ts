import type { DynamicModule, Type } from '@nestjs/common';
import { Test, type TestingModule } from '@nestjs/testing';
import { TypeOrmModule } from '@nestjs/typeorm';
import type { DataSource } from 'typeorm';

import { DistributedLockModule, memoryIdempotencyStore, type Lease } from 'nestjs-distributed-lock';
import { DistributedLockTypeOrmModule } from 'nestjs-distributed-lock/typeorm';

import { Invoice, InvoiceLine, Label } from '../../support/invoices.js';
import type { Owners } from '../../support/owners.js';

/** The billing service that each test application implements with its own transaction library. */
export interface Billing {
  /** `@Locked` above `@Transactional`. If `lease` is passed, the method re-enters that lease's lock. */
  lockedFirst(id: string, work: (lease?: Lease) => Promise<unknown>, lease?: Lease): Promise<unknown>;
  /** `@Transactional` above `@Locked`. */
  transactionFirst(id: string, work: () => Promise<unknown>): Promise<unknown>;
  /** `@Locked` above `@Idempotent` above `@Transactional`. */
  idempotentFirst(id: string, work: () => Promise<unknown>): Promise<unknown>;
  /** `@Transactional` above `@Idempotent`. */
  transactionAboveIdempotent(id: string, work: () => Promise<unknown>): Promise<unknown>;
  /** Saves through the injected repository, which the transaction library redirects into its current transaction. */
  settle(id: string): Promise<unknown>;
  /** Writes a row that no lock protects. */
  label(name: string): Promise<unknown>;
}

interface Wiring {
  readonly service: Type<Billing>;
  /** Adapts the DataSource as the transaction library requires. */
  readonly prepare: (dataSource: DataSource) => DataSource;
  /** The guard's module. Defaults to `forRoot()` without options. */
  readonly guard?: DynamicModule;
  readonly imports?: NonNullable<Parameters<typeof Test.createTestingModule>[0]['imports']>;
}

/** A Nest application on the database and lock store of `owners`. */
export async function startBilling(
  owners: Owners,
  { service, prepare, guard = DistributedLockTypeOrmModule.forRoot(), imports = [] }: Wiring,
): Promise<TestingModule> {
  const entities = [Invoice, InvoiceLine, Label];
  const module = await Test.createTestingModule({
    imports: [
      TypeOrmModule.forRootAsync({
        useFactory: () => ({}),
        dataSourceFactory: async () => prepare(await owners.database.connect({ entities })),
      }),
      TypeOrmModule.forFeature(entities),
      DistributedLockModule.forRoot({
        store: () => owners.store,
        idempotency: { store: () => memoryIdempotencyStore() },
      }),
      guard,
      ...imports,
    ],
    providers: [service],
  }).compile();
  return module.init();
}
