// One replica of a billing service. It takes calls as messages, and reaches the provider over HTTP.
import 'reflect-metadata';

import { ConflictException, Inject, Injectable, Module } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { TypeOrmModule } from '@nestjs/typeorm';
import {
  type Attempt,
  CurrentAttempt,
  DistributedLockModule,
  IdempotencyService,
  Idempotent,
  isLockError,
  Locked,
  type StepOptions,
  type UnfinishedCall,
} from 'nestjs-distributed-lock';
import { DistributedLockTypeOrmModule, FencedBy, LockTokenColumn } from 'nestjs-distributed-lock/typeorm';
import { Column, DataSource, Entity, type EntityManager, PrimaryColumn } from 'typeorm';

import { kindOf, LEASE_MS, type Order, PRICE, type Told } from './orders.js';

const places = JSON.parse(process.argv[2]!) as {
  store: string;
  records?: string;
  database: string;
  provider: string;
};

const TIMEOUT_MS = 1_000;
/** The provider drops a request that is older. So no pause of this process can make a look-up miss one. */
const IN_FLIGHT_MS = 2_500;
/** The mistakes must show in the same way on a slow machine. */
const PATIENT_MS = 60_000;

@Entity('invoice')
@FencedBy('invoice:<id>')
class Invoice {
  @PrimaryColumn('varchar') id!: string;
  @Column('varchar') status!: 'OPEN' | 'PAYING' | 'PAID';
  @Column('int') fromWallet!: number;
  @Column('int') booked!: number;
  @LockTokenColumn() lockToken!: number;
}

class Refused extends Error {}
class Declined extends Refused {}

async function post(path: string, body: object, timeoutMs = TIMEOUT_MS) {
  const response = await fetch(`${places.provider}/${path}`, {
    method: 'POST',
    body: JSON.stringify({ ...body, pid: process.pid }),
    signal: AbortSignal.timeout(timeoutMs),
  });
  const text = await response.text();
  if (response.ok) return text;
  throw new ({ 402: Declined, 429: Refused }[response.status] ?? Error)(`HTTP ${response.status}`);
}

const refusals = [Refused, Declined];
const RERUN = { onUnknown: 'rerun', keyTtlMs: 3_600_000 } as const;
const OPTIONS: Record<string, StepOptions<string>> = {
  keys: { ...RERUN, refusals, isStoredRefusal: (error) => error instanceof Declined },
  neither: { onUnknown: 'reject', refusals },
  lookup: {
    onUnknown: (key) =>
      post('lookup', { key }).then(
        (completed) => (completed ? { completed } : 'rerun'),
        (refused: unknown) => (refused instanceof Declined ? { refused } : Promise.reject(refused as Error)),
      ),
    refusals,
    inFlightMs: IN_FLIGHT_MS,
  },
};

const book = (manager: EntityManager, { invoice, amount }: Order) =>
  manager.increment(Invoice, { id: invoice }, 'booked', amount);

function transfer({ step }: Attempt, order: Order) {
  const kind = kindOf(order.invoice);
  const expiresAtMs = kind === 'lookup' ? Date.now() + IN_FLIGHT_MS : undefined;
  const request = (input: Order, key: string) => post('transfer', { order: input, key, expiresAtMs });
  return step('transfer', order, request, OPTIONS[kind]!);
}

const sendReceipt = ({ step }: Attempt, order: Order) =>
  step('receipt', order, (input) => post('receipt', { order: input }), RERUN);

async function changeOpenInvoice(manager: EntityManager, id: string, next: Invoice['status']) {
  const { status } = await manager.findOneByOrFail(Invoice, { id });
  if (status !== 'OPEN') throw new ConflictException(`The invoice is ${status}.`);
  await manager.update(Invoice, { id }, { status: next });
}

@Injectable()
class Billing {
  constructor(@Inject(DataSource) private readonly db: DataSource) {}

  /** Each client has its own card, so the card names the try. */
  @Idempotent('payment:<id>:<card>', { recover: true })
  @Locked('invoice:<id>')
  async pay(id: string, card: string, @CurrentAttempt() attempt?: Attempt<EntityManager>) {
    const { transaction } = attempt!;
    const order = await transaction('reserve', async (manager) => {
      await changeOpenInvoice(manager, id, 'PAYING');
      return { invoice: id, amount: PRICE, card };
    });
    const transferId = await transfer(attempt!, order).catch(async (error: unknown) => {
      if (error instanceof Refused)
        await transaction('release', (manager) => manager.update(Invoice, { id }, { status: 'OPEN' }));
      throw error;
    });
    await transaction('book', async (manager) => {
      await book(manager, order);
      await manager.update(Invoice, { id }, { status: 'PAID' });
    });
    await sendReceipt(attempt!, order);
    return transferId;
  }

  /** It knows nothing of unfinished calls, and they hold no lock. */
  @Locked('invoice:<id>')
  async payFromWallet(id: string) {
    await this.db.transaction(async (manager) => {
      await changeOpenInvoice(manager, id, 'PAID');
      await manager.increment(Invoice, { id }, 'fromWallet', 1);
    });
  }

  @Idempotent('refund:<id>:<amount>', { recover: true })
  @Locked('invoice:<id>')
  async refund(id: string, amount: number, card: string, @CurrentAttempt() attempt?: Attempt<EntityManager>) {
    const order = { invoice: id, amount, card };
    const transferId = await transfer(attempt!, order);
    await attempt!.transaction('book', (manager) => book(manager, order));
    await sendReceipt(attempt!, order);
    return transferId;
  }

  /** The last part of the invoice's id names the mistake. */
  @Idempotent('wrong-payment:<id>', { leaseMs: PATIENT_MS })
  @Locked('invoice:<id>', { ttlMs: PATIENT_MS })
  async payWrongly(id: string, card: string, @CurrentAttempt() attempt?: Attempt) {
    const { step, transaction, idempotencyKey } = attempt!;
    const order = { invoice: id, amount: PRICE, card };
    const mistake = id.split('.').at(-1)!;
    const request = (input: Order, key: string) => post('transfer', { order: input, key }, PATIENT_MS);
    if (mistake === 'no-step') await request(order, idempotencyKey);
    else await step('transfer', order, request, { ...OPTIONS['keys']!, ...WRONG_OPTIONS[mistake] });
    if (mistake === 'plain-write') await book(this.db.manager, order);
    else await transaction('book', (manager: EntityManager) => book(manager, order));
    await step('receipt', order, (input) => post('receipt', { order: input }, PATIENT_MS), RERUN);
  }
}

const WRONG_OPTIONS: Record<string, Partial<StepOptions<string>>> = {
  'trusts-rate-limit': { isStoredRefusal: (error) => error instanceof Refused },
  'never-asks': { onUnknown: 'reject' },
};

const records = places.records ?? places.store;

@Module({
  imports: [
    TypeOrmModule.forRoot({ type: 'postgres', url: places.database, entities: [Invoice] }),
    DistributedLockModule.forRoot({
      store: places.store,
      namespace: 'shop',
      shutdownGraceMs: 500,
      defaults: { ttlMs: LEASE_MS, waitMs: LEASE_MS },
      // A slow machine loses many leases. The limit is for calls that kill their process.
      idempotency: {
        store: records.startsWith('redis') ? { url: records, requirePersistence: false } : places.records,
        defaults: { leaseMs: LEASE_MS, waitMs: LEASE_MS, maxAttempts: 1_000 },
      },
    }),
    DistributedLockTypeOrmModule.forRoot(),
  ],
  providers: [Billing],
})
class Shop {}

const app = await NestFactory.createApplicationContext(Shop, { logger: false, abortOnError: false });
app.enableShutdownHooks();
const [billing, idempotency] = [app.get(Billing), app.get(IdempotencyService)];

function toldBy(error: unknown): Told {
  if (isLockError(error))
    return { outcome: error.outcome === 'unknown' ? 'unknown' : 'not-started', why: error.code };
  // The library passes an error of the method on only if the call has had no effect.
  return { outcome: error instanceof Refused ? 'declined' : 'not-started', why: String(error) };
}

const commands = {
  send({ invoice, amount, card }: Order): Promise<Told> {
    const call = invoice.includes('.wrong.')
      ? billing.payWrongly(invoice, card)
      : card.startsWith('wallet')
        ? billing.payFromWallet(invoice)
        : amount === PRICE
          ? billing.pay(invoice, card)
          : billing.refund(invoice, amount, card);
    return call.then(() => ({ outcome: 'done', why: '' }), toldBy);
  },
  unfinished: () => idempotency.unfinished(),
  resolve: (call: UnfinishedCall, completed: string | undefined) =>
    idempotency.resolveStep(call, call.step!, completed ? { completed } : 'no-effect'),
};
export type Commands = typeof commands;

process.on('disconnect', () => process.exit());
process.on('message', ([id, name, args]: [number, keyof Commands, unknown[]]) => {
  (Reflect.apply(commands[name], commands, args) as Promise<unknown>).then(
    (value) => process.send?.({ id, value }),
    (error) => process.send?.({ id, error: String(error) }),
  );
});
process.send?.({ id: 0 });
