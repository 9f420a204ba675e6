// A test application with payments that use steps, which runs on 0.5 and later. A test can make a payment fail at named
// points in its code.
import 'reflect-metadata';

import { type INestApplicationContext, Injectable, Module } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import {
  type Attempt,
  CurrentAttempt,
  DistributedLockModule,
  IdempotencyService,
  Idempotent,
  Locked,
  LockService,
} from 'nestjs-distributed-lock';
import { FencedBy, guardDataSource, LockTokenColumn } from 'nestjs-distributed-lock/typeorm';
import { Column, type DataSource, Entity, type EntityManager, PrimaryColumn } from 'typeorm';

import { databaseAt, lockStoreAt } from '../support/store-places.js';
import { ONLY_WRITES, optionsWithJournalAt } from './release-options.js';

@Entity('invoice')
@FencedBy('invoice:<id>')
class Invoice {
  @PrimaryColumn('varchar') id!: string;
  @Column('int') reserved!: number;
  @Column('int') booked!: number;
  @LockTokenColumn() lockToken!: number;
}

class Declined extends Error {}
class RateLimited extends Error {}
class SoldOut extends Error {}

export type Flow = 'reserve first' | 'fall back' | 'set up first' | 'refund if sold out';

/** The journals of older releases may lack it. */
const KEY_TTL = ONLY_WRITES ? {} : { keyTtlMs: 86_400_000 };

let app: INestApplicationContext;
let database: DataSource;
let provider: string;
/** Maps an invoice id to the names of the points at which its payment throws in this process, separated by commas. */
const failures = new Map<string, string | undefined>();

async function pay(id: string, flow: Flow, card: string, { step, transaction }: Attempt) {
  const reach = (point: string) => {
    if (failures.get(id)?.split(', ').includes(point)) throw new Error(point);
  };
  const send = (name: string, path: string, payer: string) =>
    step(
      name,
      { invoice: id, amount: 1, card: payer },
      async (order, key) => {
        if (failures.get(id) === `rate limit of ${name}`) throw new RateLimited();
        const response = await fetch(`${provider}/${path}`, {
          method: 'POST',
          body: JSON.stringify({ order, key }),
        });
        reach(`response of ${name}`);
        if (!response.ok) throw new (response.status === 402 ? Declined : Error)(`HTTP ${response.status}`);
        return response.text();
      },
      {
        onUnknown: 'rerun',
        ...KEY_TTL,
        isRefusal: (error) => error instanceof Declined || error instanceof RateLimited,
        isStoredRefusal: (error) => error instanceof Declined,
      },
    );
  const add = async (name: string, column: 'reserved' | 'booked', amount: number) => {
    await transaction(name, async (manager: EntityManager) => {
      await manager.increment(Invoice, { id }, column, amount);
      reach(`inside ${name}`);
    });
    reach(`after ${name}`);
  };

  if (flow === 'reserve first') await add('reserve', 'reserved', 1);
  if (flow === 'set up first') await send('customer', 'receipt', 'none');
  const transfer = await send('charge', 'transfer', card).catch(async (error: unknown) => {
    if (error instanceof Declined && flow === 'fall back') return send('wallet', 'transfer', 'wallet');
    if (error instanceof Declined && flow === 'reserve first') await add('release', 'reserved', -1);
    throw error;
  });
  await add('book', 'booked', 1).catch(async (error: Error) => {
    if (flow !== 'refund if sold out' || error.message !== 'inside book') throw error;
    await send('refund', 'transfer', 'refund');
    const { UndoneError } = await import('nestjs-distributed-lock'); // 0.5 lacks it, and does not get here
    throw new UndoneError(new SoldOut());
  });
  return transfer;
}

const classes = { Declined: { type: Declined }, RateLimited: { type: RateLimited } };
const encryption = {
  encrypt: (text: string) => Buffer.from(text).toString('base64'),
  decrypt: (text: string) => Buffer.from(text, 'base64').toString(),
};

const commands = {
  async open(
    places: { locks: string; records: string; database: string; provider: string },
    recover: boolean,
    sweepMs = 5_000,
  ) {
    @Injectable()
    class Billing {
      @Idempotent('payment:<id>', { recover, classes })
      @Locked('invoice:<id>')
      async pay(id: string, flow: Flow, card: string, @CurrentAttempt() attempt?: Attempt) {
        return pay(id, flow, card, attempt!);
      }

      /** Never called. The shortest lease of a method sets the period of all sweeps, and payments keep their long one. */
      @Idempotent('pace:<id>', { recover, leaseMs: sweepMs })
      async pace(id: string, @CurrentAttempt() attempt?: Attempt) {
        return attempt!.step('pace', id, String, { onUnknown: 'reject' });
      }
    }
    ({ provider } = places);
    failures.clear();
    database = await databaseAt(places.database, { entities: [Invoice] }).initialize();
    const locks = DistributedLockModule.forRoot({
      store: lockStoreAt({ place: places.locks }),
      namespace: 'shop',
      ...optionsWithJournalAt(places.records, { encryption }),
    });
    const guard = {
      provide: 'guard',
      inject: [LockService],
      useFactory: (service: LockService) => guardDataSource(database, service),
    };
    @Module({ imports: [locks], providers: [guard, Billing, { provide: 'billing', useExisting: Billing }] })
    class Shop {}
    app = await NestFactory.createApplicationContext(Shop, { logger: false, abortOnError: false });
  },

  async close() {
    await app.close();
    await database.destroy();
  },

  /** Runs a payment. Returns `paid`, or the code or class of the error. */
  pay(id: string, flow: Flow, card: string, failure?: string): Promise<string> {
    failures.set(id, failure);
    return app
      .get<{ pay(id: string, flow: Flow, card: string): Promise<string> }>('billing')
      .pay(id, flow, card)
      .then(
        () => 'paid',
        (error) => error.code ?? error.constructor.name,
      );
  },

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
