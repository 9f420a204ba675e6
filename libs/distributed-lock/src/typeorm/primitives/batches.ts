// `claimBatch()` and `leaseBatch()`, which applications call to share the rows of a queue table among workers.

import {
  Column,
  type EntityManager,
  type FindOptionsOrder,
  type FindOptionsWhere,
  type ObjectLiteral,
  Raw,
  type Repository,
} from 'typeorm';

import {
  convertOptions,
  type InMilliseconds,
  type Duration,
  LeaseLostError,
  LockConfigInvalidError,
  newOwnerId,
  NumberRule,
} from '../../core/index.js';
import { NOW_MS } from '../../sql/index.js';
import { dialectOf, dataSourceOf } from '../database/index.js';
import {
  boundedWrite,
  requireRowLocks,
  timeoutOf,
  type TimeoutOption,
  transactionWithin,
  withLockLimit,
} from './bounded.js';
import { affectedRows, type DataSourceChoice, repositoryOf, type RowsOf } from './rows.js';

/** Which rows a batch takes. */
export interface BatchChoice<E extends ObjectLiteral> extends TimeoutOption, DataSourceChoice {
  /** Selects rows by the table's own columns, without relations. */
  readonly where: FindOptionsWhere<E>;
  /** The sort order. Default: unspecified. */
  readonly order?: FindOptionsOrder<E>;
  /** The maximum number of rows, at least 1. */
  readonly limit: number;
}

const CHOICE_RULES = {
  where: 'any',
  order: 'any',
  limit: new NumberRule('limit', {
    type: 'number',
    whole: true,
    default: undefined,
    atLeast: 1,
    advice: 'Nothing was claimed.',
  }),
} as const;
const LEASE_RULES = {
  ...CHOICE_RULES,
  ttlMs: new NumberRule('ttlMs', { type: 'duration', default: undefined, atLeast: 1 }),
};

const INSTEAD = 'leaseBatch() works there too';

/**
 * Runs `work` with a batch of exclusively locked rows. It does not wait for rows that others have claimed,
 * but takes the next ones. If there is nothing to do, `work` does not run, and this resolves with undefined.
 *
 * It is for queues in a table, if an item takes milliseconds and writes only to this database. For longer
 * work there is `leaseBatch()`.
 *
 * `work` gets the manager of the transaction, and has to write through it. After that, `where` must not find
 * the rows any more. If `work` fails, they are free again at once.
 *
 * It promises no order among several workers, and an item may be tried more than once: after a crash, the
 * next worker gets it. Writes to fenced entities still need the locks of the rows.
 *
 * @example
 * await claimBatch(invoices, { where: { status: 'READY' }, limit: 20 }, async (batch, manager) => {
 *   for (const { id } of batch) await manager.update(Invoice, { id }, { status: 'QUEUED' });
 * });
 *
 * @throws {LockTimeoutError} no connection was free within `timeoutMs`; `work` did not run
 * @throws {LockConfigInvalidError} the database is SQLite, `limit` is not a positive integer, or it is not clear which DataSource is meant
 */
export async function claimBatch<E extends ObjectLiteral, T>(
  rows: RowsOf<E>,
  options: BatchChoice<E>,
  work: (rows: E[], manager: EntityManager) => Promise<T> | T,
): Promise<T | undefined> {
  const { manager, target } = repositoryOf(rows, options, 'claimBatch()');
  CHOICE_RULES.limit.check(options.limit);
  requireRowLocks(manager, 'claimBatch()', INSTEAD);
  return transactionWithin(
    manager,
    timeoutOf('claimBatch()', options, CHOICE_RULES),
    async (inner, remainingMs) => {
      const claimed = await withLockLimit(inner, remainingMs, () =>
        freeRows(inner.getRepository(target), options),
      );
      return claimed.length > 0 ? work(claimed, inner) : undefined;
    },
  );
}

/** Locks rows that are not locked by others. */
function freeRows<E extends ObjectLiteral>(
  repository: Repository<E>,
  { where, order, limit }: BatchChoice<E>,
): Promise<E[]> {
  // TypeORM before 0.3.10 ignores `onLocked`. Its mode for the same no longer exists in 1.0.
  const mode =
    'setOnLocked' in repository.createQueryBuilder() ? 'pessimistic_write' : 'pessimistic_partial_write';
  return repository.find({
    where,
    order,
    take: limit,
    loadEagerRelations: false, // rows of an outer join cannot be locked
    lock: { mode: mode as 'pessimistic_write', onLocked: 'skip_locked' },
  });
}

/** Which rows {@link leaseBatch} takes, and for how long. */
export interface LeaseBatchOptions<E extends ObjectLiteral> extends BatchChoice<E>, DataSourceChoice {
  /**
   * How long the returned rows are reserved for this worker. After that, another worker may take them. The time is not
   * renewed automatically.
   *
   * If a returned job takes longer, call `job.extend()` before the time is up, which reserves its row for another
   * `ttlMs`.
   */
  readonly ttlMs: Duration;
}

/**
 * Claims rows for work that takes longer than a transaction. No other worker gets them for `ttlMs`. It does
 * not wait for rows that others have claimed, and keeps no connection.
 *
 * Call `complete()` on each row when it is done, and `extend()` in time if it takes longer: a claim is not
 * renewed automatically. If the process dies, others get its rows after `ttlMs`, by the clock of the
 * database. Once another worker has a row, the stale owner can neither extend nor complete it.
 *
 * The entity needs the columns of {@link RowClaim}. It works on SQLite, too.
 *
 * It does not promise that an item is begun only once. So send other services the `token` of the row, or an
 * idempotency key. Do not put `@FencedBy` on such a table: a fenced row has a lock, and needs no claim.
 *
 * @example
 * for (const job of await leaseBatch(invoices, { where: { status: 'READY' }, limit: 5, ttlMs: 60_000 })) {
 *   await bank.pay({ id: job.row.id, idempotencyKey: `invoice:${job.row.id}` });
 *   await job.complete({ status: 'PAID' });
 * }
 *
 * @returns the claimed rows, at most `limit`. None if there is nothing to do
 * @throws {LockConfigInvalidError} an option makes no sense, the entity has no `RowClaim`, or it is not clear which DataSource is meant
 */
export async function leaseBatch<E extends ObjectLiteral>(
  rows: RowsOf<E>,
  given: LeaseBatchOptions<E>,
): Promise<LeasedRow<E>[]> {
  const options = convertOptions(given, LEASE_RULES);
  const repository = repositoryOf(rows, options, 'leaseBatch()');
  const { ttlMs, limit } = options;
  const timeoutMs = timeoutOf('leaseBatch()', options, LEASE_RULES);
  CHOICE_RULES.limit.check(limit);
  LEASE_RULES.ttlMs.check(ttlMs);
  const batch = new Batch(repository, options);
  const claimed = await boundedWrite(repository, { timeoutMs, caller: 'leaseBatch()' }, (inner) =>
    batch.claimIn(inner),
  );
  return claimed.map((row) => {
    const { token } = batch.claimOf(row);
    return new LeasedRow(row, repository, { ownerId: batch.ownerId, token, ttlMs, timeoutMs });
  });
}

/** One attempt to claim rows. */
class Batch<E extends ObjectLiteral> {
  readonly ownerId = newOwnerId();
  readonly #property: string;
  readonly #nowMs: string;
  readonly #free: BatchChoice<E>;
  readonly #isFree: object;
  readonly #hasRowLocks: boolean;

  constructor(
    repository: Repository<E>,
    private readonly options: InMilliseconds<LeaseBatchOptions<E>>,
  ) {
    const dialect = dialectOf(dataSourceOf(repository.manager));
    this.#property = claimProperty(repository);
    this.#nowMs = NOW_MS[dialect];
    this.#hasRowLocks = dialect !== 'sqlite';
    this.#isFree = { untilMs: Raw((column) => `${column} <= ${this.#nowMs}`) };
    this.#free = { ...options, where: { ...options.where, [this.#property]: this.#isFree } };
  }

  claimOf(row: E): RowClaim {
    return row[this.#property] as RowClaim;
  }

  async claimIn(repository: Repository<E>): Promise<E[]> {
    const { where, order, limit } = this.#free;
    const free = this.#hasRowLocks
      ? await freeRows(repository, this.#free)
      : await repository.find({ where, order, take: limit, loadEagerRelations: false });
    const claimed: E[] = [];
    for (const row of free) if (await this.#take(repository, row)) claimed.push(row);
    return claimed;
  }

  /**
   * Claims the row only if it is unchanged and still free. On SQLite, another process may have claimed or even
   * completed it since the read.
   */
  async #take(repository: Repository<E>, row: E): Promise<boolean> {
    const { ownerId } = this;
    const seen = this.claimOf(row);
    const where = {
      ...this.#free.where,
      ...repository.metadata.getEntityIdMap(row),
      [this.#property]: { ...this.#isFree, token: seen.token },
    };
    const token = seen.token + 1;
    const untilMs = (): string => `${this.#nowMs} + ${Math.ceil(this.options.ttlMs)}`;
    const changes = { [this.#property]: { ownerId, token, untilMs } };
    const result = await repository.update(
      where,
      changes as unknown as Parameters<typeof repository.update>[1],
    );
    Object.assign(seen, { ownerId, token });
    return affectedRows(result) === 1;
  }
}

type Changes<E extends ObjectLiteral> = Parameters<Repository<E>['update']>[1];

interface RowOwnership {
  readonly ownerId: string;
  readonly token: number;
  readonly ttlMs: number;
  readonly timeoutMs: number;
}

/**
 * A row that `leaseBatch()` has claimed for you.
 *
 * @example
 * const [job] = await leaseBatch(invoices, { where: { status: 'READY' }, limit: 1, ttlMs: 60_000 });
 * await job?.complete({ status: 'PAID' });
 */
export class LeasedRow<E extends ObjectLiteral> {
  readonly #repository: Repository<E>;
  readonly #claim: RowOwnership;

  constructor(
    /** As it was when it was claimed. */
    readonly row: E,
    repository: Repository<E>,
    claim: RowOwnership,
  ) {
    this.#repository = repository;
    this.#claim = claim;
  }

  /**
   * A fencing token, higher than that of each earlier claim of this row. Send it to services that can reject
   * lower ones.
   */
  get token(): number {
    return this.#claim.token;
  }

  /**
   * Keeps the row for `ttlMs` from now on, and never for less than before. Call it well before the lease
   * expires, e.g. after each step of the work. After that, it still works until another worker claims the
   * row.
   *
   * @throws {LeaseLostError} another worker has it. Stop working on it
   */
  async extend(ttlMs = this.#claim.ttlMs): Promise<void> {
    LEASE_RULES.ttlMs.check(ttlMs);
    const dataSource = dataSourceOf(this.#repository.manager);
    const before = dataSource.driver.escape(claimColumn(this.#repository, 'untilMs'));
    const now = `${NOW_MS[dialectOf(dataSource)]} + ${Math.ceil(ttlMs)}`;
    // The value always changes. Otherwise a driver that counts changed rows would report 0, as it does for a lost
    // claim.
    const later = `CASE WHEN ${now} > ${before} THEN ${now} ELSE ${before} + 1 END`;
    if (!(await this.#write(this.#repository, { untilMs: () => later }, {}))) throw this.#lost('extended');
  }

  /**
   * Writes `changes` and releases the row, in one statement. Pass a manager to make it a part of your
   * transaction.
   *
   * @throws {LeaseLostError} another worker has claimed the row since. Nothing was written
   */
  async complete(changes: Changes<E>, manager?: EntityManager): Promise<void> {
    const repository = manager?.getRepository<E>(this.#repository.target) ?? this.#repository;
    if (!(await this.#write(repository, FREE, changes))) throw this.#lost('completed');
  }

  /** Releases the row without completing it. Other workers can claim it at once. */
  async release(): Promise<'released' | 'already-gone'> {
    return (await this.#write(this.#repository, FREE, {})) ? 'released' : 'already-gone';
  }

  async #write(repository: Repository<E>, claim: object, changes: Changes<E>): Promise<boolean> {
    const { ownerId, token, timeoutMs } = this.#claim;
    const property = claimProperty(repository);
    const where = { ...repository.metadata.getEntityIdMap(this.row), [property]: { ownerId, token } };
    const result = await boundedWrite(repository, { timeoutMs, caller: 'A claimed row' }, (inner) =>
      inner.update(where as Parameters<typeof inner.update>[0], { ...changes, [property]: claim }),
    );
    return affectedRows(result) === 1;
  }

  #lost(what: string): LeaseLostError {
    return new LeaseLostError(
      `The row of ${this.#repository.metadata.name} was not ${what}: its claim (token ${this.token}) expired, and another worker ` +
        'has the row now, or it was deleted. Nothing was written. The other may do the same work again.',
      { reason: 'taken-over' },
    );
  }
}

const FREE = { ownerId: null, untilMs: 0 };

/** PostgreSQL returns bigint as text; tokens and milliseconds are safe integers. */
const asNumber = {
  from: (stored: unknown): unknown => (stored == null ? stored : Number(stored)),
  to: (value: unknown): unknown => value,
};

/**
 * The columns in which `leaseBatch()` notes who has a row. Write them nowhere else.
 *
 * @example
 * class Job {
 *   @ PrimaryColumn() id: number;
 *   @ Column() status: string;
 *   @ Column(() => RowClaim) claim: RowClaim; // claimOwnerId, claimToken, claimUntilMs
 * }
 */
export class RowClaim {
  /** New for every batch. Null when the row is unclaimed. */
  @Column({ type: 'varchar', length: 32, nullable: true })
  ownerId!: string | null;

  /** One higher for every claim of the row. 0 before the first. */
  @Column({ type: 'bigint', default: 0, transformer: asNumber })
  token!: number;

  /** When the row is free for others again, in milliseconds since 1970, by the clock of the database. */
  @Column({ type: 'bigint', default: 0, transformer: asNumber })
  untilMs!: number;
}

/**
 * The name of the property that holds the claim.
 *
 * @throws {LockConfigInvalidError} the entity has none
 */
function claimProperty({ metadata }: Repository<ObjectLiteral>): string {
  const embedded = metadata.embeddeds.find(({ type }) => type === RowClaim);
  if (embedded) return embedded.propertyName;
  throw new LockConfigInvalidError(
    `${metadata.name} has no columns for claims. Nothing was claimed. Write @Column(() => RowClaim) claim!: RowClaim; and ` +
      'migrate the table.',
  );
}

/** As the database names it. */
function claimColumn(repository: Repository<ObjectLiteral>, name: keyof RowClaim): string {
  const path = `${claimProperty(repository)}.${name}`;
  return repository.metadata.findColumnWithPropertyPathStrict(path)?.databaseName ?? path;
}
