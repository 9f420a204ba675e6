import {
  IdempotencyService,
  type Lease,
  type LockEvent,
  LockService,
  memoryStore,
} from 'nestjs-distributed-lock';
import { FencedDatabase, type FencedDatabaseOptions } from 'nestjs-distributed-lock/orm';
import { sqlDatabase, sqlIdempotencyStore } from 'nestjs-distributed-lock/sql';
import type { ManualClock } from 'nestjs-distributed-lock/testing';
import type { DataSource } from 'typeorm';

import { type DatabaseKind, databases, type TestDatabase } from '../support/databases.js';
import type { Client, Library } from './libraries.js';

export interface Replica {
  readonly locks: LockService;
  readonly idempotency: IdempotencyService;
  readonly client: Client;
  readonly db: FencedDatabase<unknown>;
  readonly events: LockEvent[];
}

interface ReplicaOptions extends Partial<FencedDatabaseOptions<unknown>> {
  readonly service?: Partial<ConstructorParameters<typeof LockService>[0]>;
  readonly clientUrl?: string;
  readonly recordsUrl?: string;
  readonly recordsClock?: ManualClock;
  readonly poolSize?: number;
}

export const urlOf = ({ place }: TestDatabase): string => place.replace('mariadb:', 'mysql:');

export function gate(): { readonly opened: Promise<void>; readonly open: () => void } {
  let open!: () => void;
  return { opened: new Promise((resolve) => (open = resolve)), open };
}

/** A database of accounts, and replicas that share it and one lock store. Create it inside `describe()`. */
export class Bank {
  url = '';
  admin!: DataSource;
  #store = memoryStore();
  #lastId = 0;
  readonly #cleanups: (() => Promise<unknown>)[] = [];

  constructor(
    readonly kind: DatabaseKind,
    readonly library: Library,
  ) {
    let database: TestDatabase;
    beforeAll(async () => {
      database = await databases[kind].start();
      this.url = urlOf(database);
      this.admin = await database.connect();
      await this.admin.query('CREATE TABLE account (id int PRIMARY KEY, balance int NOT NULL)');
    });
    afterEach(async () => {
      for (const cleanup of this.#cleanups.splice(0).reverse()) await cleanup();
      this.#store = memoryStore();
    });
    afterAll(async () => {
      await this.admin.destroy();
      await database.stop();
    });
  }

  afterTest(cleanup: () => Promise<unknown>): void {
    this.#cleanups.push(cleanup);
  }

  async replica({
    service,
    clientUrl = this.url,
    recordsUrl = this.url,
    recordsClock,
    poolSize = 2,
    keys = ['account:<id>'],
    ...options
  }: ReplicaOptions = {}): Promise<Replica> {
    const locks = new LockService({
      stores: { default: this.#store },
      defaults: { ttlMs: 120_000 },
      ...service,
    });
    const events: LockEvent[] = [];
    locks.events.subscribe((event) => events.push(event));
    const store = sqlIdempotencyStore({ database: sqlDatabase(recordsUrl, { createTables: true }) });
    const idempotency = new IdempotencyService({
      store,
      clock: recordsClock,
      namespace: service?.namespace,
      fences: locks.fences,
    });
    const client = await this.library(clientUrl, this.kind, poolSize);
    this.afterTest(() => Promise.all([locks.close(0), idempotency.close({ graceMs: 0 }), client.close()]));
    const database = sqlDatabase(this.url, { createTables: true });
    const db = new FencedDatabase({
      adapter: client.adapter,
      database,
      keys,
      unguardedKeys: keys,
      locks,
      idempotency,
      ...options,
    });
    this.afterTest(() => db.close());
    await idempotency.open();
    await db.open();
    return { locks, idempotency, client, db, events };
  }

  /** A new account with a balance of 0. */
  async account(): Promise<{ id: number; key: string; balance: () => Promise<number> }> {
    const id = (this.#lastId += 1);
    await this.admin.query(`INSERT INTO account VALUES (${id}, 0)`);
    const balance = async () =>
      (await this.admin.query(`SELECT balance FROM account WHERE id = ${id}`))[0].balance;
    return { id, key: `account:${id}`, balance };
  }

  /** From now on, the lock store responds to no renewal. */
  failRenewals(): void {
    this.#store.renew = () => Promise.reject(new Error('no response'));
  }

  /** Ends the lease in the store. Its owner does not notice. */
  async expire({ qualifiedKey: key, ownerId }: Lease): Promise<void> {
    await this.#store.release({ key, ownerId, keepForMs: 0 }, 5_000);
  }
}

/**
 * Acquires a lock, and only then shortens its TTL. Raising the fence times out after a third of the TTL, so a short TTL
 * from the start could fail the acquisition.
 */
export async function acquireShort(locks: LockService, key: string, ttlMs: number): Promise<Lease> {
  const lease = await locks.acquire(key);
  await lease.extend(ttlMs);
  return lease;
}

/** Reads and then writes, so it loses an update that commits in between. Returns the balance that it read. */
export async function deposit(client: Client, tx: unknown, id: number, amount: number): Promise<number> {
  const before = Number(await client.read(tx, id));
  await client.write(tx, id, before + amount);
  return before;
}
