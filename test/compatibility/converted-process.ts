// A payment without steps, which runs on earlier releases, and the same one converted to steps.
import 'reflect-metadata';

import { type INestApplicationContext, Injectable, Module } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import {
  type Attempt,
  DistributedLockModule,
  IdempotencyService,
  Idempotent,
  Locked,
  LockService,
} from 'nestjs-distributed-lock';
import * as library from 'nestjs-distributed-lock';
import { FencedBy, guardDataSource, LockTokenColumn } from 'nestjs-distributed-lock/typeorm';
import { Column, type DataSource, Entity, type EntityManager, PrimaryColumn } from 'typeorm';

import { databaseAt, lockStoreAt } from '../support/store-places.js';
import { optionsWithJournalAt } from './release-options.js';

const LEASE_MS = 1_000;
const RERUN = { onUnknown: 'rerun', keyTtlMs: 86_400_000 } as const;
const isConverted = process.argv[2] === 'present';
/** 0.4 does not export the first. */
const AttemptOrKey = isConverted ? library.CurrentAttempt : library.IdempotencyKey;

@Entity('invoice')
@FencedBy('invoice:<id>')
class Invoice {
  @PrimaryColumn('varchar') id!: string;
  @Column('int') bookings!: number;
  @LockTokenColumn() lockToken!: number;
}

let app: INestApplicationContext;
let database: DataSource;
let provider: string;

class Declined extends Error {}

async function post(path: string, invoice: string, key?: string) {
  const body = JSON.stringify({ order: { invoice, amount: 1, card: 'good' }, key });
  const response = await fetch(`${provider}/${path}`, { method: 'POST', body });
  if (!response.ok) throw new (response.status === 402 ? Declined : Error)(`HTTP ${response.status}`);
  return response.text();
}

const isPaid = async (id: string) => (await database.manager.findOneByOrFail(Invoice, { id })).bookings > 0;

async function before(id: string, idempotencyKey: string) {
  if (await isPaid(id)) return;
  await post('transfer', id, idempotencyKey);
  await database.manager.increment(Invoice, { id }, 'bookings', 1);
  await post('receipt', id);
}

async function converted(id: string, attempt: Attempt) {
  if ((await isPaid(id)) && !attempt.resumed) return;
  await attempt.step('charge', id, (input, key) => post('transfer', input, key), {
    key: attempt.idempotencyKey,
    ...RERUN,
    isStoredRefusal: (error) => error instanceof Declined,
  });
  await attempt.transaction('book', (manager: EntityManager) =>
    manager.increment(Invoice, { id, bookings: 0 }, 'bookings', 1),
  );
  await attempt.step('receipt', id, (input) => post('receipt', input), RERUN);
}

@Injectable()
class Billing {
  @Idempotent('payment:<id>', { leaseMs: LEASE_MS, maxAttempts: 1_000, onCrash: 'rerun' })
  @Locked('invoice:<id>', { ttlMs: LEASE_MS })
  async pay(id: string, @AttemptOrKey() given?: unknown) {
    await (isConverted ? converted(id, given as Attempt) : before(id, given as string));
  }
}

const commands = {
  async open(places: { locks: string; records: string; database: string; provider: string }) {
    ({ provider } = places);
    database = await databaseAt(places.database, { entities: [Invoice] }).initialize();
    const locks = DistributedLockModule.forRoot({
      store: lockStoreAt({ place: places.locks }),
      namespace: 'shop',
      ...optionsWithJournalAt(places.records),
    });
    @Module({ imports: [locks], providers: [Billing] })
    class Shop {}
    app = await NestFactory.createApplicationContext(Shop, { logger: false, abortOnError: false });
    guardDataSource(database, app.get(LockService));
  },

  async close() {
    await app.close();
    await database.destroy();
  },

  pay: (id: string) => app.get(Billing).pay(id),

  unfinished: () => app.get(IdempotencyService).unfinished(),
};
export type Commands = typeof commands;

process.on('disconnect', () => process.exit());
process.on('message', ([name, args]: [keyof Commands, unknown[]]) => {
  (Reflect.apply(commands[name], commands, args) as Promise<unknown>).then(
    (value) => process.send?.({ value }),
    (error) => process.send?.({ error: `${error.code ?? ''} ${error.message}` }),
  );
});
