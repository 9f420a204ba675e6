// Generates programs in which an owner pauses, loses its lock, and resumes after its successor has run the same method
// with the same values. Each asks to write a fenced row, and also inserts an unfenced payment.
import type { DataSource, EntityManager } from 'typeorm';

import { fencedTransaction, readAndFence, transition } from 'nestjs-distributed-lock/typeorm';

import { seededRandom } from '../../../support/seed.js';
import { Invoice, Item, Line, Payment, Receipt } from './model.js';

/** What a method has read or created before it writes. The line and the item have the id of their invoice. */
interface Rows {
  readonly id: number;
  readonly invoice: Invoice;
  readonly payment: Payment;
  readonly isGuarded: boolean;
}

export interface Way {
  readonly write: (manager: EntityManager, rows: Rows) => Promise<unknown>;
  /** True for one call of `save()`, which needs no transaction around it. */
  readonly isAtomic?: boolean;
}

const paid = (invoice: Invoice): Invoice => Object.assign(invoice, { status: 'PAID' });
const ignore = (): undefined => undefined;

function oneSave(rowsOf: (manager: EntityManager, rows: Rows) => object): Way {
  return { write: (manager, rows) => manager.save(rowsOf(manager, rows)), isAtomic: true };
}

function thenPay(write: Way['write']): Way {
  return {
    async write(manager, rows) {
      const result = await write(manager, rows);
      await manager.insert(Payment, rows.payment);
      return result;
    },
  };
}

/** The payment comes first, because PostgreSQL accepts no statement after a failed one. */
function payAndCatch(write: Way['write']): Way {
  return {
    async write(manager, rows) {
      await manager.insert(Payment, rows.payment);
      return write(manager, rows).catch(ignore);
    },
  };
}

export const WAYS = {
  'save([invoice, payment])': oneSave((_, { invoice, payment }) => [paid(invoice), payment]),
  'save(invoice), with a cascade to its payment': oneSave((_, { invoice, payment }) =>
    Object.assign(paid(invoice), { payments: [payment] }),
  ),
  'save([payment, invoice]) in chunks': {
    write: (m, { invoice, payment }) => m.save([payment, paid(invoice)], { chunk: 1 }),
    isAtomic: true,
  },
  'save([invoice, payment]) without listeners': {
    write: (m, { invoice, payment }) => m.save([paid(invoice), payment], { listeners: false }),
    isAtomic: true,
  },
  'save(payment), with a cascade to its invoice': oneSave((_, { invoice, payment }) =>
    Object.assign(payment, { invoice: paid(invoice) }),
  ),
  'save(receipt), with cascades through its payment to the invoice': oneSave((m, { invoice, payment }) =>
    Object.assign(m.create(Receipt), { payment: Object.assign(payment, { invoice: paid(invoice) }) }),
  ),
  'save(payment), with cascades through its invoice to an item': oneSave((m, { id, payment }) =>
    Object.assign(payment, { invoice: { id, items: [m.create(Item, { id, status: 'PAID' })] } }),
  ),
  'save([line by its id alone, payment])': oneSave((m, { id, payment }) => [
    m.create(Line, { id, status: 'PAID' }),
    payment,
  ]),
  'save([item without its relation, payment])': oneSave((m, { id, payment }) => [
    m.create(Item, { id, status: 'PAID' }),
    payment,
  ]),
  'save(invoice)': thenPay((m, { invoice }) => m.save(paid(invoice))),
  'save(Invoice, values)': thenPay((m, { id }) => m.save(Invoice, { id, status: 'PAID' })),
  'update()': thenPay((m, { id }) => m.update(Invoice, id, { status: 'PAID' })),
  'update() of an open invoice': thenPay((m, { id }) =>
    m.update(Invoice, { id, status: 'OPEN' }, { status: 'PAID' }),
  ),
  'an update query builder for open lines': thenPay((m, { id }) =>
    m
      .createQueryBuilder()
      .update(Line)
      .set({ status: 'PAID' })
      .where({ invoiceId: id })
      .andWhere("status = 'OPEN'")
      .execute(),
  ),
  'transition()': thenPay((m, { id }) => transition(m.getRepository(Invoice), id, 'OPEN', 'PAID')),
  'upsert()': thenPay((m, { id }) => m.upsert(Invoice, { id, status: 'PAID' }, ['id'])),
  'an insert that ignores a duplicate': thenPay((m, { id }) =>
    m
      .createQueryBuilder()
      .insert()
      .into(Line)
      .values({ id: -id, invoiceId: id, status: 'PAID' })
      .orIgnore()
      .execute(),
  ),
  'delete() of an open line': thenPay((m, { id }) => m.delete(Line, { id, status: 'OPEN' })),
  'softDelete() of an open invoice': thenPay((m, { id }) => m.softDelete(Invoice, { id, status: 'OPEN' })),
  'softRemove()': thenPay((m, { invoice }) => m.softRemove(invoice)),
  'readAndFence() of a missing line': thenPay((m, { id, isGuarded }) =>
    isGuarded ? readAndFence(Line, -id, { manager: m }) : m.findOneBy(Line, { id: -id }),
  ),
  'update() whose error is caught': payAndCatch((m, { id }) => m.update(Invoice, id, { status: 'PAID' })),
  'save() whose error is caught': payAndCatch((m, { invoice }) => m.save(paid(invoice))),
  'upsert() whose error is caught': payAndCatch((m, { id }) =>
    m.upsert(Invoice, { id, status: 'PAID' }, ['id']),
  ),
  'update() in a savepoint that is rolled back': payAndCatch((m, { id }) =>
    m.transaction(async (nested) => {
      await nested.update(Invoice, id, { status: 'PAID' });
      throw new Error('declined');
    }),
  ),
} satisfies Record<string, Way>;

/** Runs `work` with the lock, or with the token that the owner has been given. */
export type WithLock = <T>(work: () => Promise<T>, transaction?: EntityManager) => Promise<T>;
export type Work = (manager: EntityManager) => Promise<unknown>;
/** Puts a kind of transaction and the lock around `work`. */
export type Unit = (db: DataSource, withLock: WithLock, work: Work) => Promise<unknown>;

export const NO_TRANSACTION = 'no transaction';
export const FENCED_TRANSACTION = 'fencedTransaction()';

export const UNITS: Readonly<Record<string, Unit>> = {
  [NO_TRANSACTION]: (db, withLock, work) => withLock(() => work(db.manager)),
  'transaction()': (db, withLock, work) => withLock(() => db.transaction(work)),
  'READ COMMITTED': (db, withLock, work) => withLock(() => transactionAt('READ COMMITTED', db, work)),
  'REPEATABLE READ': (db, withLock, work) => withLock(() => transactionAt('REPEATABLE READ', db, work)),
  'a savepoint': (db, withLock, work) => withLock(() => db.transaction((outer) => outer.transaction(work))),
  'a transaction outside the lock': (db, withLock, work) =>
    transactionAt('READ COMMITTED', db, (manager) => withLock(() => work(manager), manager)),
  'a query runner': (db, withLock, work) =>
    withLock(async () => {
      const runner = db.createQueryRunner();
      await runner.startTransaction();
      try {
        const result = await work(runner.manager);
        await runner.commitTransaction();
        return result;
      } catch (error) {
        // As in TypeORM's transaction(), the first error counts. The guard may have rolled back already.
        await runner.rollbackTransaction().catch(ignore);
        throw error;
      } finally {
        await runner.release();
      }
    }),
  [FENCED_TRANSACTION]: (dataSource, withLock, work) =>
    withLock(() => fencedTransaction(work, { dataSource })),
};

function transactionAt(
  level: 'READ COMMITTED' | 'REPEATABLE READ',
  db: DataSource,
  work: Work,
): Promise<unknown> {
  return db.options.type === 'better-sqlite3' ? db.transaction(work) : db.transaction(level, work);
}

/** The last one follows all checks of the guard, so only a pinned fence can keep the successor out. */
const PAUSES = ['after locking', 'after its read', 'before committing', 'while COMMIT is sent'] as const;
const OWNERS = ['is unaware', 'knows of its loss', 'has an old token'] as const;
/** The status of the invoice, its line and its item at the start. */
const STATUSES = ['OPEN', 'PAID'] as const;

export interface Program {
  readonly way: keyof typeof WAYS;
  readonly unit: string;
  readonly pause: (typeof PAUSES)[number];
  readonly owner: (typeof OWNERS)[number];
  readonly status: (typeof STATUSES)[number];
}

/** A seeded sample of all combinations, in which the ways to write take turns. */
export function generatePrograms(name: string, units: readonly string[], count: number): Program[] {
  const random = seededRandom(name);
  const ranked = (Object.keys(WAYS) as Program['way'][]).flatMap((way) =>
    combinations(way, units)
      .map((program) => ({ program, order: random() }))
      .sort((a, b) => a.order - b.order)
      .map(({ program }, rank) => ({ program, rank })),
  );
  return ranked
    .sort((a, b) => a.rank - b.rank)
    .slice(0, count)
    .map(({ program }) => program);
}

function combinations(way: Program['way'], units: readonly string[]): Program[] {
  const { isAtomic }: Way = WAYS[way];
  return units
    .filter((unit) => unit !== NO_TRANSACTION || isAtomic)
    .flatMap((unit) =>
      PAUSES.flatMap((pause) =>
        OWNERS.flatMap((owner) => STATUSES.map((status) => ({ way, unit, pause, owner, status }))),
      ),
    )
    .filter(({ unit, owner }) => unit !== FENCED_TRANSACTION || owner !== 'has an old token');
}
