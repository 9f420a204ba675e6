// Runs the programs of programs.ts on one database: with an owner that is replaced, and with one that keeps its lock.
import { setTimeout as sleep } from 'node:timers/promises';

import type { DataSource, EntityManager, QueryRunner } from 'typeorm';

import type { Lease } from 'nestjs-distributed-lock';
import { withExpectedLockToken } from 'nestjs-distributed-lock/typeorm';

import type { TestDatabase } from '../../../support/databases.js';
import { elsewhere, type Owner, type OwnerOptions, Owners } from '../../../support/owners.js';
import { untilSessionsWait, waitingSessionsOf } from '../../../support/waiting-sessions.js';
import { ENTITIES, Invoice, Item, Line, Payment } from './model.js';
import { FENCED_TRANSACTION, type Program, type Unit, UNITS, WAYS, type WithLock } from './programs.js';

export const STALE = 'the stale owner';
const WAITING_IN_DATABASE =
  "SELECT 1 FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'";
const LONG = { ttlMs: 120_000 };

/** What has become of the call of an owner that was replaced. */
export interface StaleRun {
  /** False if the successor had to wait for the owner's transaction. */
  readonly isStale: boolean;
  readonly hasCommitted: boolean;
  readonly error: (Error & { readonly code?: string }) | undefined;
  readonly isReported: boolean;
}

export interface Scenario {
  readonly id: number;
  readonly withLock: WithLock;
  /** Resolves once the successor has finished, or waits for the database. */
  readonly pause: () => Promise<void>;
}

export class Takeovers {
  #lastId = 0;
  /** The query runner of the last transaction that an owner has begun. */
  #lastRunner: QueryRunner | undefined;
  readonly #pauses = new Map<DataSource, (place: Program['pause']) => Promise<void> | undefined>();

  private constructor(
    readonly owners: Owners,
    readonly plain: Owner,
    private readonly successor: Owner,
    private readonly units: Readonly<Record<string, Unit>>,
  ) {}

  static async on(database: TestDatabase, units = UNITS): Promise<Takeovers> {
    const owners = await Owners.on(database, ENTITIES);
    // The successor must wait for the owner's transaction, and not end its session on a slow machine.
    return new Takeovers(
      owners,
      await owners.add({ plain: true }),
      await owners.add({ idleLimitMs: false }),
      units,
    );
  }

  async addOwner(options?: OwnerOptions): Promise<Owner> {
    const owner = await this.owners.add(options);
    const pauseAt = (place: Program['pause']) => this.#pauses.get(owner.dataSource)?.(place);
    owner.dataSource.subscribers.push({
      afterTransactionStart: ({ queryRunner }) => void (this.#lastRunner = queryRunner),
      beforeTransactionCommit: () => pauseAt('before committing'),
      beforeQuery: ({ query }) => (query === 'COMMIT' ? pauseAt('while COMMIT is sent') : undefined),
    });
    // The guard's self-test precedes the first lock, and must not run during a program.
    await owner.locks.withLock('invoice:0', () => undefined);
    return owner;
  }

  async seed(status: string): Promise<number> {
    const id = (this.#lastId += 1);
    await this.plain.dataSource.transaction(async (manager) => {
      await manager.insert(Invoice, { id, status });
      await manager.insert(Line, { id, invoiceId: id, status });
      await manager.insert(Item, { id, invoice: { id }, status });
    });
    return id;
  }

  runStale(owner: Owner, program: Program): Promise<StaleRun> {
    const { dataSource } = owner;
    const call = ({ id, withLock, pause }: Scenario) => {
      const pauseAt = (place: Program['pause']) => {
        if (place !== program.pause || !this.#pauses.delete(dataSource)) return undefined;
        return pause();
      };
      this.#pauses.set(dataSource, pauseAt);
      const lockAndPause: WithLock = (work, transaction) =>
        withLock(async () => (await pauseAt('after locking'), work()), transaction);
      return this.#pay(owner, program, id, STALE, lockAndPause, () => pauseAt('after its read'));
    };
    return this.replace(owner, program, call, (id) =>
      this.#pay(this.successor, program, id, 'the successor', (work) => work()),
    );
  }

  /** Runs `call`, whose owner loses its lock when it pauses. The successor then runs `next` under that lock. */
  async replace(
    owner: Owner,
    { owner: kind, status }: Pick<Program, 'owner' | 'status'>,
    call: (scenario: Scenario) => Promise<unknown>,
    next: (id: number) => Promise<unknown> = () => Promise.resolve(),
  ): Promise<StaleRun> {
    const id = await this.seed(status);
    const key = `invoice:${id}`;
    const token = kind === 'has an old token' && (await owner.locks.withLock(key, (own) => own.token));
    let lease: Lease | undefined, succeeding: Promise<unknown> | undefined;
    let [hasBegun, isStale] = [false, false];
    // The result is that of the work. withLock() itself also reports a loss that it notices after COMMIT.
    const withLock: WithLock = async (work, transaction) => {
      if (token) return withExpectedLockToken({ [key]: token }, work);
      let result: ReturnType<typeof work> | undefined;
      const locked = owner.locks.withLock(
        key,
        { ...LONG, transaction },
        (own) => ((lease = own), (result = work())),
      );
      await locked.catch(() => undefined);
      return result ?? locked;
    };
    const pause = (): Promise<void> =>
      elsewhere(async () => {
        if (lease) await this.#expire(lease);
        succeeding = this.successor.locks.withLock(key, LONG, () => ((hasBegun = true), next(id)));
        await this.#untilDoneOrWaiting(succeeding);
        isStale = hasBegun;
        if (kind === 'knows of its loss') await lease?.extend(LONG.ttlMs).catch(() => undefined);
      });
    owner.events.length = 0;
    const error = await call({ id, withLock, pause }).then(
      () => undefined,
      (thrown: StaleRun['error']) => thrown,
    );
    if (!succeeding) throw new Error('The owner did not reach its pause.', { cause: error });
    await succeeding;
    return {
      isStale,
      hasCommitted: await this.plain.repository(Payment).existsBy({ reference: id, payer: STALE }),
      error,
      isReported: owner.events.some(
        (event) => event.type === 'guard-violation' && event.kind === 'stale-write',
      ),
    };
  }

  /** Calls the method twice, each time under its lock. Returns the results and the rows, without generated values. */
  async runRightful(owner: Owner, program: Program): Promise<unknown> {
    const id = await this.seed(program.status);
    const key = `invoice:${id}`;
    const isPlain = owner === this.plain;
    const withLock: WithLock = async (work, transaction) => {
      if (isPlain) return work();
      if (program.owner !== 'has an old token')
        return owner.locks.withLock(key, { ...LONG, transaction }, work);
      return withExpectedLockToken({ [key]: token }, work);
    };
    const token = await owner.locks.withLock(key, (own) => own.token);
    const unit = isPlain && program.unit === FENCED_TRANSACTION ? 'transaction()' : program.unit;
    const call = (payer: string) =>
      this.#pay(owner, { ...program, unit }, id, payer, withLock).then(summaryOf);
    owner.events.length = 0;
    const results = [await call('first'), await call('second')];
    const { manager } = this.plain.dataSource;
    const invoice = await manager.findOneOrFail(Invoice, {
      where: { id },
      withDeleted: true,
      relations: { items: true },
    });
    const lines = await manager.find(Line, { where: { invoiceId: id }, order: { id: 'ASC' } });
    const payments = await manager.find(Payment, {
      where: { reference: id },
      order: { id: 'ASC' },
      loadRelationIds: true,
    });
    return {
      results,
      statuses: [[invoice], invoice.items, lines].map((rows) => rows.map(({ status }) => status)),
      isDeleted: invoice.deletedAt !== null,
      payments: payments.map(({ payer, invoice: linked }) => [payer, Boolean(linked)]),
      violations: owner.events.filter(({ type }) => type === 'guard-violation'),
    };
  }

  #pay(
    { dataSource }: Owner,
    { way, unit }: Program,
    id: number,
    payer: string,
    withLock: WithLock,
    afterRead?: () => Promise<void> | undefined,
  ): Promise<unknown> {
    return (this.units[unit] as Unit)(dataSource, withLock, async (manager: EntityManager) => {
      const invoice = await manager.findOneOrFail(Invoice, { where: { id }, withDeleted: true });
      await afterRead?.();
      return WAYS[way].write(manager, {
        id,
        invoice,
        isGuarded: dataSource !== this.plain.dataSource,
        payment: manager.create(Payment, { reference: id, payer }),
      });
    });
  }

  /** Ends the lease in the store. Its owner does not notice. */
  async #expire({ qualifiedKey: key, ownerId }: Lease): Promise<void> {
    await this.owners.store.release({ key, ownerId, keepForMs: 0 }, 10_000);
  }

  async #untilDoneOrWaiting(succeeding: Promise<unknown>): Promise<void> {
    let isDone = false;
    const done = Promise.allSettled([succeeding]).then(() => void (isDone = true));
    if (!this.#lastRunner?.isTransactionActive || this.#lastRunner.isReleased) return done;
    while (!isDone && !(await this.#isAnybodyWaiting())) await Promise.race([done, sleep(1)]);
  }

  /** MySQL counts the sessions of other specs too. That is safe: an owner counts as stale only if its successor has begun. */
  async #isAnybodyWaiting(): Promise<boolean> {
    const { dialect } = this.owners.database;
    const { dataSource } = this.plain;
    if (dialect === 'postgres') return (await dataSource.query<unknown[]>(WAITING_IN_DATABASE)).length > 0;
    const waiting = waitingSessionsOf(dialect, dataSource);
    return waiting ? (await waiting()) > 0 : untilSessionsWait(dialect, dataSource, 1).then(() => true);
  }
}

function summaryOf(result: unknown): unknown {
  return typeof result === 'object' && result !== null ? (result as { affected?: number }).affected : result;
}
