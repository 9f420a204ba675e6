/*
 * The contract of TypeORM and of every adapter when a transaction fails. A cell is one ORM, one nesting and one failure. In each, the
 * caller's outcome is true, a retry repeats no effect, nothing stays held, and the pool is whole.
 *
 * Only the failures that the server's idle limit ends get a short one, because a busy machine could reach it too. For the same
 * reason, a cell begins only when the one before it has ended, or waits for that limit.
 *
 * The sweep then lets each message of a call meet each fault. It runs a seeded sample; `SWEEP=1` runs all of it.
 */
import { setImmediate as nextIteration, setTimeout as sleep } from 'node:timers/promises';

import { currentLease, type Lease, memoryStore } from 'nestjs-distributed-lock';
import { createLockTables } from 'nestjs-distributed-lock/typeorm';
import type { DataSource } from 'typeorm';

import { databases, describeOnDatabases, type TestDatabase } from '../support/databases.js';
import { eventually, until } from '../support/eventually.js';
import { describeWithServers } from '../support/servers/describe-with-servers.js';
import { gate, urlOf } from './bank.js';
import { type Fault, FaultyNetwork, type Step, STEPS } from './faulty-network.js';
import { runsOn } from './libraries.js';
import {
  Account,
  IDLE_LIMIT_MS,
  NESTINGS,
  ORMS_IN_ROTATION,
  type PaymentApp,
  POOL_SIZE,
  type Servers,
  startPaymentApp,
  type Work,
} from './payment-app.js';
import { describeSweep } from './sweep/sweep.js';

const DECLINED = new Error('declined');
const OUTCOME_UNKNOWN = 'IDEMPOTENCY_OUTCOME_UNKNOWN';
/** Far below the TTL. It ends a hanging cell, so that the others still run. */
const CELL_LIMIT_MS = 60_000;
/** The server must not clean up for us. */
const LONG_IDLE_LIMIT_MS = 2 * CELL_LIMIT_MS;

interface Cell {
  readonly app: PaymentApp;
  readonly network: FaultyNetwork;
  /** Another replica, with a sound network. */
  readonly successor: PaymentApp;
  readonly servers: Servers;
  readonly admin: DataSource;
}

type Failure = { readonly code?: string; readonly outcome?: string } & Error;

/** @param startNext lets the next cell begin before this one has ended */
type Scenario = (cell: Cell, startNext: () => void) => Promise<void>;

let lastId = 0;

/** One idempotent payment of 1, into an account of its own. */
class Payment {
  readonly id = (lastId += 1);
  /** Of the first call. Undefined if that resolved. */
  error: Failure | undefined;
  #runs = 0;

  private constructor(private readonly cell: Cell) {}

  static async create(cell: Cell): Promise<Payment> {
    const payment = new Payment(cell);
    await cell.admin.query(`INSERT INTO account (id, balance) VALUES (${payment.id}, 0)`);
    return payment;
  }

  async balance(): Promise<number> {
    return (await this.cell.admin.query(`SELECT balance FROM account WHERE id = ${this.id}`))[0].balance;
  }

  /** The first call. It reads and then writes, so it loses an update that commits in between. */
  async call({
    beforeWrite,
    afterWrite,
  }: Partial<Record<'beforeWrite' | 'afterWrite', () => unknown>> = {}): Promise<void> {
    const { app } = this.cell;
    const work: Work = async (tx) => {
      this.#runs += 1;
      const before = Number(await app.orm.read(tx, this.id));
      await beforeWrite?.();
      await app.orm.write(tx, this.id, before + 1);
      await afterWrite?.();
    };
    await app.pay(this.id, work).catch((error: Failure) => (this.error = error));
    if (this.error?.outcome === 'not-started') expect(this.#runs).toBe(0);
  }

  /** Resolves with the result, or with the code of the error. */
  retry(app = this.cell.app): Promise<string> {
    return app.pay(this.id, deposit(app, this.id, 1)).catch((error: Failure) => error.code ?? String(error));
  }

  /** Neither the lock, the record, the row nor its fence is held. Only releases that are already under way may still take a moment. */
  async expectNothingHeld(): Promise<void> {
    const { successor, admin } = this.cell;
    await eventually(async () => {
      await admin.query(`SELECT id FROM account WHERE id = ${this.id} FOR UPDATE NOWAIT`);
      expect((await successor.idempotency.inspect(`payment:${this.id}`))?.state).not.toBe('running');
      await successor.update(this.id, async () => undefined);
    }, 10_000);
  }

  /** A retry on either replica gets `result`, and the balance is then `balance`. */
  async expectRetries(result: string, balance: number): Promise<void> {
    const results = [await this.retry(), await this.retry(this.cell.successor)];
    expect({ results, balance: await this.balance() }).toEqual({ results: [result, result], balance });
    if (result !== 'paid') await expectNewPayment(this.cell); // no retry has shown that the application can still commit
  }
}

function deposit({ orm }: PaymentApp, id: number, amount: number): Work {
  return async (tx) => void (await orm.write(tx, id, Number(await orm.read(tx, id)) + amount));
}

/** Resolves for each caller once `count` have called it. */
function barrier(count: number): () => Promise<void> {
  const { opened, open } = gate();
  let arrived = 0;
  return () => {
    if ((arrived += 1) === count) open();
    return opened;
  };
}

/** All connections can be checked out at once, and none keeps a setting of ours. */
async function expectWholePool(cell: Cell): Promise<void> {
  const sql =
    cell.servers.kind === 'postgres'
      ? "SELECT CAST(current_setting('idle_in_transaction_session_timeout') = '0' AND current_setting('application_name') = '' AS text) AS clean"
      : "SELECT IF(@@autocommit = 1 AND @@wait_timeout = @@GLOBAL.wait_timeout, 'true', 'false') AS clean";
  const allCheckedOut = barrier(POOL_SIZE);
  const inspect = () =>
    cell.app.orm.plainTransaction(async (query) => {
      await allCheckedOut();
      expect(await query(sql)).toEqual([{ clean: 'true' }]);
    });
  await Promise.all(Array.from({ length: POOL_SIZE }, inspect));
}

async function expectNewPayment(cell: Cell): Promise<void> {
  const next = await Payment.create(cell);
  expect([await next.retry(), await next.balance()]).toEqual(['paid', 1]);
}

async function brokenConnection(cell: Cell, fault: Fault, step: Step): Promise<void> {
  const { app, network } = cell;
  const armAt = (...steps: Step[]) => void (steps.includes(step) && network.arm(fault, step));
  const payment = await Payment.create(cell);
  if (step === 'checkout') network.breakConnections(); // the pool must connect again
  if (step === 'checkout' && app.orm.fenceUsesPoolUrl)
    await eventually(() => app.locks.withLock(`account:${payment.id}`, () => undefined)); // the fence does so first
  armAt('checkout', 'BEGIN');
  // The pool notices its broken connections during this round trip, or in the turn of the event loop that ends it.
  expect(await payment.balance()).toBe(0);
  await nextIteration();
  // postgres.js 3 notices only at `close`, a turn after `error`. It never settles a BEGIN that it sends in between.
  await nextIteration();
  await payment.call({
    beforeWrite: () => armAt('a statement'),
    afterWrite: () => {
      armAt('COMMIT', 'ROLLBACK');
      if (step === 'ROLLBACK') throw DECLINED;
    },
  });
  expect(network.hasStruck).toBe(true);
  await payment.expectNothingHeld();

  const { error } = payment;
  if (step === 'COMMIT') {
    // The caller cannot tell the two faults apart, and `onCrash: 'reject'` forbids another attempt.
    expect(error).toHaveProperty('outcome', 'unknown');
    return payment.expectRetries(OUTCOME_UNKNOWN, fault === 'lost response' ? 1 : 0);
  }
  if (step === 'ROLLBACK') expect(error).toBe(DECLINED);
  if (step !== 'checkout') expect(error).toBeDefined(); // a pool may connect again by itself
  expect(await payment.balance()).toBe(error ? 0 : 1);
  await payment.expectRetries('paid', 1);
}

/** The transactions take all connections, and each waits for one more. */
async function exhaustedPool(cell: Cell, startNext: () => void): Promise<void> {
  const { orm } = cell.app;
  const payments = await Promise.all(Array.from({ length: POOL_SIZE }, () => Payment.create(cell)));
  const allCheckedOut = barrier(POOL_SIZE);
  const readBeside = (id: number) =>
    allCheckedOut()
      .then(startNext)
      .then(() => orm.read(orm.main, id));
  await Promise.all(payments.map((one) => one.call({ afterWrite: () => readBeside(one.id) })));
  expect(payments.filter(({ error }) => error)).not.toEqual([]);
  for (const payment of payments) {
    await payment.expectNothingHeld();
    expect(await payment.balance()).toBe(payment.error ? 0 : 1);
    // Work that was still running when its call failed counts as a crash.
    if (payment.error?.outcome === 'unknown') await payment.expectRetries(OUTCOME_UNKNOWN, 0);
    else await payment.expectRetries('paid', 1);
  }
}

/** The owner's COMMIT is on its way when its lease expires, and arrives after the successor's. */
async function frozenOwner(cell: Cell, startNext: () => void): Promise<void> {
  const { network, successor, servers } = cell;
  const payment = await Payment.create(cell);
  let lease!: Lease;
  const call = payment.call({
    afterWrite: () => {
      lease = currentLease() as Lease;
      network.arm('freeze', 'COMMIT');
    },
  });
  await until('the owner sends COMMIT', () => network.hasStruck || payment.error !== undefined);
  expect(payment.error).toBeUndefined();
  await servers.lockStore.release({ key: lease.qualifiedKey, ownerId: lease.ownerId, keepForMs: 0 }, 5_000);
  // On MariaDB, only the idle limit ends the frozen session, and the successor waits 4.5 seconds for its fence row.
  // It arrives halfway through that limit, so it still meets the open transaction, and the two timeouts do not race.
  startNext();
  if (servers.kind === 'mariadb') await sleep(IDLE_LIMIT_MS / 2);
  await successor.update(payment.id, deposit(successor, payment.id, 100));
  network.thaw();
  await call;
  await payment.expectNothingHeld();
  expect(payment.error).toHaveProperty('outcome', 'unknown');
  await payment.expectRetries(OUTCOME_UNKNOWN, 100);
}

const FAILURES: Record<string, Scenario> = {};
for (const step of Object.keys(STEPS) as Step[])
  for (const fault of ['failure', 'lost response'] as const)
    FAILURES[`a ${fault} at ${step}`] = (cell) => brokenConnection(cell, fault, step);
FAILURES['a frozen owner'] = frozenOwner;
FAILURES['an exhausted pool'] = exhaustedPool;

function idleLimitOf(failure: Scenario, kind: Servers['kind']): number {
  const isAwaited = failure === exhaustedPool || (failure === frozenOwner && kind === 'mariadb');
  return isAwaited ? IDLE_LIMIT_MS : LONG_IDLE_LIMIT_MS;
}

/** Resolves with the error, if there is one. */
async function run(failure: Scenario, cell: Cell, startNext: () => void): Promise<unknown> {
  let timer: NodeJS.Timeout | undefined;
  let stage = 'The cell';
  const hangs = new Promise(
    (resolve) => (timer = setTimeout(() => resolve(new Error(`${stage} hangs.`)), CELL_LIMIT_MS)),
  );
  const checked = failure(cell, startNext).then(() => {
    stage = 'The pool';
    return expectWholePool(cell);
  });
  const error = await Promise.race([checked.catch((thrown: unknown) => thrown), hangs]);
  clearTimeout(timer);
  await cell.network.reset();
  return error;
}

const nestings = Object.keys(NESTINGS) as (keyof typeof NESTINGS)[];

/** More at once would exhaust the server's connections. */
const ORMS_AT_ONCE = 6;

describeOnDatabases(['postgres', 'mariadb'], 'A locked, idempotent payment', (start, _dialect, kind) => {
  const all = ORMS_IN_ROTATION.filter((orm) => runsOn(orm, kind));
  for (let group = 1; all.length > 0; group += 1) {
    const orms = all.splice(-ORMS_AT_ONCE);
    describe.each([LONG_IDLE_LIMIT_MS, IDLE_LIMIT_MS])(
      `in group ${group}, with an idle limit of %i ms`,
      (idleLimitMs) => describeCells(orms, start, kind, idleLimitMs),
    );
  }
});

describeOnDatabases(['postgres', 'mariadb'], 'The fault sweep', (start, _dialect, kind) =>
  describeSweep(start, kind),
);
describeWithServers(['postgres', 'pgbouncer'], 'The fault sweep, behind a full PgBouncer', () =>
  describeSweep(() => databases.postgres.start(), 'postgres', { hasFullPooler: true }),
);

function describeCells(
  orms: readonly string[],
  start: () => Promise<TestDatabase>,
  kind: Servers['kind'],
  idleLimitMs: number,
): void {
  const cells = new Map<string, Cell>();
  const cleanups: (() => Promise<unknown>)[] = [];
  let database: TestDatabase;
  let admin: DataSource;

  beforeAll(async () => {
    database = await start();
    admin = await database.connect({ entities: [Account], synchronize: true });
    await createLockTables(admin);
    const url = urlOf(database);
    const servers = { kind, url, poolUrl: url, lockStore: memoryStore(), idleLimitMs: LONG_IDLE_LIMIT_MS };
    for (const orm of orms) {
      const successor = await startPaymentApp(servers, orm, 'the lock outside');
      cleanups.push(() => successor.close());
      for (const nesting of nestings) {
        const network = await FaultyNetwork.to(url);
        const app = await startPaymentApp({ ...servers, poolUrl: network.url, idleLimitMs }, orm, nesting);
        cleanups.push(() => network.stop().then(() => app.close()));
        const cell = { app, network, successor, servers, admin };
        cells.set(`${orm} and ${nesting}`, cell);
        await expectNewPayment(cell); // loads the ORM's code before an idle limit can run out
      }
    }
  });

  afterAll(async () => {
    await Promise.all(cleanups.map((cleanup) => cleanup()));
    await admin.destroy();
    await database.stop();
  });

  const failures = Object.entries(FAILURES).filter(
    ([, failure]) => idleLimitOf(failure, kind) === idleLimitMs,
  );
  describe.each(failures)('after %s', (_name, failure) => {
    const errors = new Map<string, unknown>();
    beforeAll(
      async () => {
        const runs: Promise<unknown>[] = [];
        for (const [name, cell] of cells) {
          const next = gate();
          runs.push(run(failure, cell, next.open).then((error) => errors.set(name, error)));
          await Promise.race([next.opened, runs.at(-1)]);
        }
        await Promise.all(runs);
      },
      (orms.length * nestings.length + 1) * CELL_LIMIT_MS,
    );

    it.each(orms.flatMap((orm) => nestings.map((nesting) => `${orm} and ${nesting}`)))(
      'keeps the contract with %s',
      (name) => {
        if (errors.get(name)) throw errors.get(name);
        expect(errors.has(name)).toBe(true);
      },
    );
  });
}
