import { AsyncLocalStorage } from 'node:async_hooks';
import { randomUUID } from 'node:crypto';

import type { DataSource, EntityManager } from 'typeorm';

import { IdempotencyService, LockService, type Lease, type LockStore } from 'nestjs-distributed-lock';
import {
  fencedTransaction,
  guardDataSource,
  managerOf,
  typeormIdempotencyStore,
  unfenced,
  withAdvisoryLock,
} from 'nestjs-distributed-lock/typeorm';

import { Invoice } from '../../../support/invoices.js';

/** What the old owner writes. */
export const LATE = 'LATE';
/** Larger than any socket buffer. */
export const LARGE = "SELECT repeat('x', 1000000) FROM information_schema.columns LIMIT 60";
/** Longer than any session may be blocked, even on a busy machine. */
const LONG_MS = 60_000;

/** A barrier: resolves for all callers once the expected number has arrived. */
export class Meeting {
  #come!: () => void;
  readonly complete = new Promise<void>((resolve) => (this.#come = resolve));

  constructor(private missing: number) {}

  come(): Promise<void> {
    if (--this.missing === 0) this.#come();
    return this.complete;
  }
}

/** What one process has. */
export class Party {
  readonly locks: LockService;
  readonly calls: IdempotencyService;

  constructor(
    readonly dataSource: DataSource,
    store: LockStore,
    idleLimitMs?: number | false,
  ) {
    this.locks = new LockService({ stores: { default: store } });
    this.calls = new IdempotencyService({ store: typeormIdempotencyStore({ dataSource }) });
    // The crash points of `save()` are those of its transaction. As one statement, it has those of `update()`.
    guardDataSource(dataSource, this.locks, { idleLimitMs, singleStatementSave: false });
  }

  /** Writes only `status` into the invoice, under its lock, and reports that lock to `begin`. */
  async run(
    section: SectionName,
    id: string,
    status: string,
    begin?: (lease?: Lease) => Promise<void>,
  ): Promise<void> {
    const work = async (lease?: Lease): Promise<void> => {
      await begin?.(lease);
      await SECTIONS[section](this, id, status);
    };
    if (section === 'withAdvisoryLock()') return work();
    await this.locks.withLock(`invoice:${id}`, { ttlMs: LONG_MS, waitMs: LONG_MS }, work);
  }

  /** The self-test of the guards comes with the first lock, and may take longer than a short lease allows. */
  async warmUp(): Promise<void> {
    await this.locks.withLock(`invoice:${randomUUID()}`, () => undefined);
  }

  async stop(): Promise<void> {
    await this.calls.close({ graceMs: 0 });
    await this.locks.close(0);
    await this.dataSource.destroy();
  }
}

const update = (manager: EntityManager, id: string, status: string): Promise<unknown> =>
  manager.update(Invoice, { id }, { status });

/** Every way in which an owner gets into a transaction. */
const SECTIONS = {
  'save()': async ({ dataSource }, id, status) => {
    const invoice = await dataSource.manager.findOneByOrFail(Invoice, { id });
    await dataSource.manager.save(Object.assign(invoice, { status }));
  },
  'transaction()': ({ dataSource }, id, status) =>
    dataSource.transaction(async (manager) => {
      await manager.findOneByOrFail(Invoice, { id });
      await update(manager, id, status);
    }),
  'SELECT … FOR UPDATE': ({ dataSource }, id, status) =>
    dataSource.transaction(async (manager) => {
      await manager.findOneOrFail(Invoice, { where: { id }, lock: { mode: 'pessimistic_write' } });
      await update(manager, id, status);
    }),
  'a large result': ({ dataSource }, id, status) =>
    dataSource.transaction(async (manager) => {
      await update(manager, id, status);
      if (status === LATE) await manager.query(LARGE);
    }),
  'fencedTransaction()': ({ dataSource }, id, status) =>
    fencedTransaction((manager) => update(manager, id, status), { dataSource }),
  'a transactional idempotent call': ({ calls }, id, status) =>
    calls.runOnce(id, { transactional: { claim: 'inside' }, waitMs: LONG_MS }, (attempt) =>
      update(managerOf(attempt), id, status),
    ),
  'withAdvisoryLock()': ({ dataSource }, id, status) =>
    withAdvisoryLock(
      `invoice:${id}`,
      (manager) => unfenced('it has another lock', () => update(manager, id, status)),
      { dataSource, timeoutMs: LONG_MS },
    ),
} satisfies Record<string, (party: Party, id: string, status: string) => Promise<unknown>>;

export type SectionName = keyof typeof SECTIONS;
export const sectionNames = Object.keys(SECTIONS) as SectionName[];

type Watcher = (sql: string) => Promise<void>;
const watchers = new AsyncLocalStorage<Watcher>();
/** Only the first advisory locks of a DataSource send it, so it would shift the numbers of their later statements. */
const GALERA_CHECK = "SHOW VARIABLES LIKE 'wsrep_on'";

/** Reports each statement that `work` sends through a watched DataSource, before it is sent. */
export function watching<T>(watcher: Watcher, work: () => T): T {
  return watchers.run(watcher, work);
}

/** Call it before the guards are installed, so that it sees statements after them. */
export function watch({ driver }: DataSource): void {
  const create = driver.createQueryRunner.bind(driver);
  driver.createQueryRunner = (mode) => {
    const runner = create(mode);
    const query = runner.query.bind(runner) as (...args: unknown[]) => Promise<unknown>;
    const watched = async (...args: unknown[]): Promise<unknown> => {
      if (args[0] !== GALERA_CHECK) await watchers.getStore()?.(String(args[0]));
      return query(...args);
    };
    return Object.assign(runner, { query: watched });
  };
}
