import { IdempotencyService, lockKey, type IdempotencyStore } from 'nestjs-distributed-lock';
import { redisIdempotencyStore } from 'nestjs-distributed-lock/redis';
import {
  createIdempotencyTable,
  createLockTables,
  typeormIdempotencyStore,
} from 'nestjs-distributed-lock/typeorm';
import { DataSource } from 'typeorm';

import { batchesOf } from './batches.js';
import { lockDatabase } from './data-source-options.js';
import type { StorageSettings } from './storage-settings.js';

const TABLE = 'idempotency_record';
const CONCURRENT_READS = 100;
/** As the billing service writes it. */
const PaymentKey = lockKey('payout:<id>');

/** The store of idempotency records that these settings name. */
export function recordStore({ records }: StorageSettings): IdempotencyStore {
  if (records.kind === 'redis') return redisIdempotencyStore(records.place);
  return typeormIdempotencyStore({ dataSource: new DataSource(lockDatabase(records)), table: TABLE });
}

/** Empty tables of records and steps. Those of an earlier run are about other invoices, however they are numbered. */
export async function layOutRecords({ records }: StorageSettings): Promise<void> {
  if (records.kind === 'redis') return; // there each run has a namespace of its own
  const database = new DataSource(lockDatabase(records));
  if (records.kind === 'sqlite') await dropTables(database);
  await createIdempotencyTable(database, TABLE);
  await createLockTables(database, { only: 'journal' });
}

/** How many of the payments the store calls done. */
export async function countPaidOut(storage: StorageSettings, invoiceIds: readonly string[]): Promise<number> {
  const service = new IdempotencyService({ store: recordStore(storage), namespace: storage.namespace });
  try {
    let paidOut = 0;
    for await (const ids of batchesOf(invoiceIds, CONCURRENT_READS)) {
      const records = await Promise.all(ids.map((id) => service.inspect(PaymentKey({ id }))));
      paidOut += records.filter((record) => record?.state === 'done').length;
    }
    return paidOut;
  } finally {
    await service.close();
  }
}

async function dropTables(database: DataSource): Promise<void> {
  await database.initialize();
  try {
    for (const table of [TABLE, `${TABLE}_journal`]) await database.query(`DROP TABLE IF EXISTS "${table}"`);
  } finally {
    await database.destroy();
  }
}
