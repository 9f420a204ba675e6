// Builds the parts of the guard and installs them on a DataSource. `DistributedLockTypeOrmModule` or the application
// calls it.
//
// Where to read on:
//
// - expression/guard-expression.ts explains why a stale write fails, and builds the SQL that makes it fail.
// - guarded-runner.ts intercepts every statement, and lists the steps of guarding one.
// - resume/resume-rules.ts explains when a retained lock is resumed.
// - fence/data-source-fence.ts stores the token of each new owner in the table `lock_fence`.
// - policy/write-tokens.ts finds the token of a write. policy/guard-policy.ts rejects or reports a violation.
// - writes/write-guard.ts guards `save()` and `remove()`, and writes/builder-guards.ts guards query builders.
// - writes/write-access.ts decides what entitles a write. writes/statement-check.ts rejects writes without a guard.
// - writes/row-stamps.ts guards writes without values, such as DELETE, with an UPDATE that sets only the token.
// - writes/single-saves.ts omits BEGIN and COMMIT from a `save()` that sends only one UPDATE.
// - transactions/transactions.ts tracks which transaction a write goes into, and rejects it in the wrong one.

import type { DataSource, EntityManager, EntityMetadata, QueryRunner } from 'typeorm';

import {
  type OptionRules,
  type Lease,
  LockConfigInvalidError,
  valueRule,
  type LockService,
  type Settings,
  applyRules,
  readOptions,
  type Strictness,
} from '../../core/index.js';
import { knownClassesOf, markerDatabasesOf } from '../../idempotency/index.js';
import {
  fenceTable,
  IDLE_LIMIT_RULE,
  TenantKeys,
  StaleSessions,
  FENCE_POOL_SIZE_RULE,
} from '../../sql/fence/index.js';
import { Pipelines } from '../../sql/index.js';
import { SessionWatch } from '../../sql/transaction/index.js';
import {
  dialectOf,
  noTurns,
  placeOf,
  SqliteConnection,
  override,
  realDataSource,
  databaseOf,
  requirePrimaryReads,
  requireSharedDatabase,
} from '../database/index.js';
import {
  cascadesOf,
  fencedEntitiesOf,
  type FencedEntity,
  fencedJunctionsOf,
  noteGuarded,
  UNFENCED_WRITES,
  type UnfencedWrites,
} from '../fence/index.js';
import { markGuardedWrites } from '../migrations/index.js';
import { currentPersistCall, isUnfenced } from './calls/call-context.js';
import { exemptMigrations } from './calls/migration-calls.js';
import { bypassQueryCacheUnderLocks } from './calls/query-cache.js';
import { trackHttpRequests } from './calls/request-reads.js';
import { DataSourceFence } from './fence/data-source-fence.js';
import { markersOf } from './guarded-transactions.js';
import type { TransactionGuard } from './pinned-transaction.js';
import { RunnerGuard } from './guarded-runner.js';
import { GuardExpressions } from './expression/guard-expression.js';
import { keepsItsValues, PreparedStatements } from './hooks/prepared-statements.js';
import { installOnEachInitialize } from './hooks/reinitialize.js';
import { interceptBuilders } from './hooks/typeorm-hooks.js';
import { GuardPolicy, NO_STORE } from './policy/guard-policy.js';
import { integerKeyCheck } from './policy/integer-keys.js';
import { checkCascade, Violations } from './policy/violations.js';
import { WriteTokens } from './policy/write-tokens.js';
import type { EarlyReadRule } from './reads/early-reads.js';
import { type ReadBeforeLock, ReadTracker } from './reads/read-tracker.js';
import { IdleLimits } from './transactions/idle-transactions.js';
import { Transactions } from './transactions/transactions.js';
import { BuilderGuards } from './writes/builder-guards.js';
import { EntityManagers } from './writes/entity-managers.js';
import type { GuardDependencies } from './writes/guard-dependencies.js';
import { JunctionGuard } from './writes/junction-guard.js';
import { FencedReads, RowStamps } from './writes/row-stamps.js';
import { SingleSaves } from './writes/single-saves.js';
import { StatementCheck } from './writes/statement-check.js';
import { WriteAccess } from './writes/write-access.js';
import { tokenChangeFilter, TokenValues, WriteGuard } from './writes/write-guard.js';
import { tolerateFailedRaises } from './writes/write-probes.js';

/** How writes are guarded. */
export interface GuardOptions {
  /**
   * `observe` rejects no write. It reports what `enforce` would reject in the log, on the dashboard and as
   * `guard-violation` events. A write then costs up to two more reads, and `idleLimitMs` defaults to `false`.
   * Default `enforce`.
   */
  readonly mode?: 'enforce' | 'observe';
  /**
   * What happens to a write of a `@FencedBy` entity without its lock. A stale write, whose owner has lost the lock, is
   * rejected with all three values.
   *
   * - `'refuse'` (default): it fails with `UNFENCED_WRITE`.
   * - `'warn'`: it passes, and is reported. So does a write in a transaction that its lock does not protect. Use this
   *   while you add the missing locks.
   * - `'allow'`: it passes without a report.
   */
  readonly unfencedWrites?: UnfencedWrites;
  /**
   * `count` is another spelling of `mode: 'observe'`. If you set both options, `mode` wins. With either spelling, a write
   * whose lock has a newer owner passes, and also emits `stale-write-passed`. Default `refuse`.
   */
  readonly staleWrites?: 'refuse' | 'count';
  /**
   * When the new fencing token is stored in the database, which from then on rejects writes of the lock's previous
   * owner. `true` (default): before your method runs, in every database with entities for the key. `false`: only before
   * your method's first statement to this database, so a call that does not use it sends nothing there. For a database
   * per tenant, use `tenant` instead.
   */
  readonly fenceOnAcquire?: boolean;
  /**
   * For a DataSource with TypeORM's `replication`. `refuse` (default) requires `defaultMode: 'master'` there, to
   * prevent stale reads under a lock. `allow` permits replica reads. Writes and their checks always use the primary.
   */
  readonly replicaReads?: 'refuse' | 'allow';
  /**
   * What happens if you read a row before its lock is acquired, and then write that object or a copy of it. Such a
   * write can overwrite a concurrent change. `warn` (default) logs once per call site. `refuse` rejects it. Under
   * `strict`, the default rejects a write that sets a column that has changed since the read. No setting finds every
   * lost update, so read inside the lock. An object loaded under an earlier lock is always rejected.
   */
  readonly readBeforeLock?: ReadBeforeLock;
  /**
   * How long a transaction under a lock may send no statement before its session is ended. This keeps a paused process
   * from blocking the next owner. Raise it if a transaction must wait for a slow service. With `false`, the guard does
   * not tag, limit or terminate database sessions, so a paused owner can block the next one.
   *
   * - On PostgreSQL, the next owner terminates the session of a previous owner that blocks it, by default after one
   *   second.
   * - On MariaDB and MySQL, behind a pooler, and in a fenced transaction, the server enforces the limit, by default two
   *   thirds of `ttlMs`. MariaDB and MySQL count in whole seconds.
   */
  readonly idleLimitMs?: number | false;
  /**
   * The connection limit of the separate pool that writes fencing tokens to the database. One connection is usually
   * enough, but each lock that waits for the open transaction of its previous owner needs another. Default 10.
   */
  readonly poolSize?: number;
  /**
   * The tenant that owns this database. An outage then affects only that tenant's locks. Default: the locks of all
   * tenants depend on this database.
   */
  readonly tenant?: string;
  /**
   * Prepares guarded statements once per connection on PostgreSQL, which saves most of the guard's cost. After a
   * migration changes the type of a column, one write in a transaction may fail. It has had no effect, so retry that
   * transaction. Ignored behind a pooler, or if a fenced entity has a `real` column. Default false.
   */
  readonly preparedStatements?: boolean;
  /**
   * Omits BEGIN and COMMIT when `save()` sends one guarded UPDATE and nothing else needs the transaction, on PostgreSQL, MariaDB and
   * MySQL. The write then has the guarantees of `update()`. `false` keeps the transaction. Default true.
   */
  readonly singleStatementSave?: boolean;
  /**
   * If you begin a transaction and then use it in a locked method, the lock stays held until COMMIT or ROLLBACK. This
   * option says which later calls may use the lock meanwhile. Prefer `'explicit'`.
   *
   * - `'explicit'` (the default under `strict`): only calls that pass the transaction's manager, or get it from
   *   `currentManager`.
   * - `'guess'` (the default otherwise): also calls that seem to belong to the transaction, by their async context,
   *   request or timing. A wrong guess gives one lock to two callers.
   */
  readonly resume?: 'explicit' | 'guess';
  /**
   * Returns the manager of the current transaction, for nestjs-cls (`() => host.tx`) and typeorm-transactional
   * (`() => dataSource.manager`). It is called before each lock, also outside transactions. A call can then use a lock
   * that this transaction still holds. Unrelated work, such as an event listener, can inherit the same manager. So a
   * call counts as part of the transaction only once it has sent a statement in it. Start unrelated work after COMMIT.
   */
  readonly currentManager?: () => EntityManager | QueryRunner | undefined;
}

/**
 * Validation rules and defaults of the options. The defaults of `mode` and `idleLimitMs` depend on other options, and
 * are not set here: see {@link install}.
 */
const RULES = {
  mode: ['enforce', 'observe'],
  unfencedWrites: valueRule(UNFENCED_WRITES, 'refuse'),
  staleWrites: valueRule(['refuse', 'count'], 'refuse'),
  fenceOnAcquire: valueRule('flag', true),
  replicaReads: valueRule(['refuse', 'allow'], 'refuse'),
  readBeforeLock: valueRule(['warn', 'refuse'], 'warn'),
  idleLimitMs: IDLE_LIMIT_RULE,
  poolSize: FENCE_POOL_SIZE_RULE,
  tenant: 'any',
  preparedStatements: valueRule('flag', false),
  singleStatementSave: valueRule('flag', true),
  resume: valueRule(['explicit', 'guess'], 'guess'),
  currentManager: 'function',
} satisfies OptionRules<GuardOptions>;

type GuardSettings = Settings<GuardOptions, typeof RULES> & {
  readonly earlyReads: EarlyReadRule;
  readonly protectsAllTables: boolean;
};

/** The guards of one DataSource, for the rest of this package. */
export interface DataSourceGuard extends TransactionGuard {
  readonly reads: FencedReads;
  /** Undefined for an entity that is not fenced. */
  entityOf(metadata: EntityMetadata): FencedEntity | undefined;
  /**
   * Checks that the parts of a lock key that stand for integer columns are in canonical form. Called with the key of
   * each lock, before it is acquired.
   */
  readonly checkKey: (key: string) => void;
  /**
   * Called with each entity instance in a replayed idempotent result. Records the instance as read before any lock was
   * acquired, so that writing it under a lock can be detected as a stale read.
   */
  readonly noteReplayed: (row: object) => void;
  /** Called when a unique key has prevented `insertOnce()` from inserting a duplicate. */
  emitInsertPrevented(metadata: EntityMetadata): void;
}

const guards = new WeakMap<DataSource, DataSourceGuard>();
/** The guarded DataSources that have not been destroyed. */
const guardedNow = new Set<DataSource>();
const guardsByLease = new WeakMap<Lease, DataSourceGuard[]>();

/**
 * Guards a DataSource: from now on its database rejects writes to fenced entities that carry no token, or
 * that of an earlier owner.
 *
 * `DistributedLockTypeOrmModule` calls it for the DataSources of Nest. Call it yourself for those that you make at run time. It cannot be
 * undone. `dataSource.destroy()` also closes the connections of the guards, and a later `initialize()` guards it again.
 *
 * Before the first lock that protects its rows (under Nest: at boot), a test in a transaction that is rolled
 * back shows whether the database rejects a stale write. If it does not, the lock is rejected with
 * LOCK_CONFIG_INVALID.
 *
 * @example
 * await dataSource.initialize();
 * guardDataSource(dataSource, locks);
 *
 * @throws {LockConfigInvalidError} the DataSource is not initialised, not supported, guarded already, or its entities do not fit their
 *   locks; says what to write
 */
export function guardDataSource(
  given: DataSource,
  { self: locks }: LockService,
  options: GuardOptions = {},
): void {
  const dataSource = realDataSource(given);
  if (!dataSource.isInitialized) reject('is not initialised; await dataSource.initialize() first');
  if (guards.has(dataSource)) reject('is guarded already; guard it once');
  requireSharedDatabase(dataSource);
  const checked = settingsOf(options, locks.strict);
  installOnEachInitialize(dataSource, () => guardUntilDestroyed(dataSource, locks, checked));
}

function settingsOf(options: GuardOptions, strict: Strictness): GuardSettings {
  const owner = 'The TypeORM guard';
  const given = readOptions(owner, options, RULES);
  strict.checkOptions(owner);
  const settings = applyRules(given, RULES);
  const rejectsOldReads = given.readBeforeLock === undefined && strict.has('READ_BEFORE_LOCK');
  return {
    ...settings,
    resume: given.resume === undefined && strict.has('RESUME_GUESSED') ? 'explicit' : settings.resume,
    readBeforeLock: rejectsOldReads ? 'refuse' : settings.readBeforeLock,
    earlyReads: (rejectsOldReads && strict.version) || settings.readBeforeLock,
    protectsAllTables: settings.unfencedWrites === 'refuse' && strict.has('WRITE_IN_WRONG_TRANSACTION'),
  };
}

function guardUntilDestroyed(dataSource: DataSource, locks: LockService, options: GuardSettings): void {
  const guard = install(dataSource, locks, options);
  guards.set(dataSource, guard);
  noteGuarded(dataSource);
  guardedNow.add(dataSource);
  const removeFence = locks.fences.add(guard.fence);
  locks.fences.keyChecks.add(guard.checkKey);
  const removeEntities = knownClassesOf(locks).add({
    dataSources: () => [{ dataSource }],
    onReplay: guard.noteReplayed,
  });
  const removeMarkers = markerDatabasesOf(locks.fences).add(markersOf(guard, options.tenant));
  const stopTracking = trackHttpRequests();
  const destroy = dataSource.destroy.bind(dataSource);
  override(dataSource, 'destroy', async () => {
    removeFence();
    locks.fences.keyChecks.delete(guard.checkKey);
    removeEntities();
    removeMarkers();
    stopTracking();
    guardedNow.delete(dataSource);
    await guard.fence.close();
    await destroy();
  });
}

export function guardOf(dataSource: DataSource): DataSourceGuard | undefined {
  return guards.get(realDataSource(dataSource));
}

/** The guards of the DataSources whose rows this lock protects. */
export function guardsOfLease(lease: Lease): readonly DataSourceGuard[] {
  return guardsByLease.get(lease)?.flatMap(({ dataSource }) => guards.get(dataSource) ?? []) ?? [];
}

export function guardedDataSources(): readonly DataSource[] {
  return [...guardedNow];
}

function install(
  dataSource: DataSource,
  locks: LockService,
  {
    unfencedWrites,
    staleWrites,
    mode = staleWrites === 'count' ? 'observe' : 'enforce',
    fenceOnAcquire,
    replicaReads,
    readBeforeLock,
    earlyReads,
    protectsAllTables,
    idleLimitMs = mode === 'observe' ? false : undefined,
    poolSize,
    tenant,
    preparedStatements,
    singleStatementSave,
    resume,
    currentManager,
  }: GuardSettings,
): DataSourceGuard {
  const dialect = dialectOf(dataSource);
  const policy = new GuardPolicy(locks.events, {
    observing: mode === 'observe',
    readBeforeLock,
    protectsAllTables,
  });
  const entities = fencedEntitiesOf(dataSource, unfencedWrites, ({ entity, rule, parent }) =>
    checkCascade(policy, entity, rule, parent),
  );
  if (entities.length > 0 && replicaReads === 'refuse')
    policy.checkSetup(() => requirePrimaryReads(dataSource));
  const entityByMetadata = new Map(entities.map((entity) => [entity.metadata, entity]));
  const table = fenceTable(placeOf(dataSource));
  const sqlite = dialect === 'sqlite' ? new SqliteConnection(dataSource) : undefined;
  const transactions = new Transactions(sqlite !== undefined, policy);
  const idleLimits = new IdleLimits(dialect, transactions, idleLimitMs, new SessionWatch(locks.events));
  const staleSessions = new StaleSessions(databaseOf(dataSource), idleLimits, locks.events);
  const tenantKeys = new TenantKeys(locks, tenant);
  const violations = new Violations(locks, tenantKeys, policy, (key) => fence.newestOwner(key));
  const fence: DataSourceFence = new DataSourceFence({
    dataSource,
    dialect,
    fenceTable: table,
    entities,
    locks,
    tenantKeys,
    violations,
    transactions,
    idleLimits,
    staleSessions,
    poolSize,
    resume,
    currentManager,
    onAcquire: fenceOnAcquire,
    onConcern: (lease) => void guardsByLease.set(lease, [...guardsOfLease(lease), guard]),
  });
  const prepared =
    preparedStatements && dialect === 'postgres' && entities.every(keepsItsValues)
      ? new PreparedStatements(
          () => idleLimits.isDirect,
          (runner) => transactions.of(runner) !== undefined,
        )
      : undefined;
  const shared: GuardDependencies = {
    dataSource,
    dialect,
    entities,
    entityOf: (metadata) => entityByMetadata.get(metadata),
    junctions: fencedJunctionsOf(dataSource, entities),
    writeTokens: new WriteTokens(
      tenantKeys,
      (lease) => fence.concerns(lease),
      (entity, token) => violations.emitStaleWrite(entity, token),
      policy,
    ),
    expressions: new GuardExpressions(dialect, table, prepared),
    tenantKeys,
    transactions,
    readings: new ReadTracker(
      dataSource,
      entities,
      fence,
      violations,
      transactions,
      policy.observing ? 'warn' : earlyReads,
    ),
    fence,
    policy,
    violations,
  };
  const singleSaves = new SingleSaves(shared, singleStatementSave, () => idleLimits.isDirect);
  const foreignSubscribers = new Set(dataSource.subscribers);
  if (policy.observing) tolerateFailedRaises(fence);
  const { stamps, builders, check } = putGuardsIntoWrites(shared, singleSaves);
  new EntityManagers(shared, sqlite?.turns ?? noTurns, singleSaves).intercept();
  exemptMigrations(dataSource, entities);
  guardStatements(
    shared,
    new RunnerGuard(shared, { check, builders, idleLimits, staleSessions, prepared, sqlite }),
  );
  singleSaves.ignoreSubscribers(dataSource.subscribers.filter((one) => !foreignSubscribers.has(one)));
  bypassQueryCacheUnderLocks(dataSource);
  const reads = new FencedReads(shared, stamps);
  const emitInsertPrevented = ({ name }: EntityMetadata): void =>
    locks.events.emit({ type: 'insert-prevented', key: name, template: name, store: NO_STORE, entity: name });
  const noteReplayed = (row: object): void => {
    const entity = entities.find(({ target }) => target === row.constructor);
    if (entity) shared.readings.replayed(entity, row);
  };
  const { entityOf } = shared;
  const guard = {
    dataSource,
    fence,
    transactions,
    reads,
    idleLimits,
    pipelines: dialect === 'postgres' ? new Pipelines(() => idleLimits.isDirect) : undefined,
    entityOf,
    checkKey: integerKeyCheck(entities, locks.strict, policy),
    noteReplayed,
    emitInsertPrevented,
  };
  return guard;
}

/**
 * Installs the write guards. Before TypeORM writes, it notifies its subscribers and builds the statement with a query
 * builder. The guard hooks into both.
 */
function putGuardsIntoWrites(
  shared: GuardDependencies,
  singleSaves: SingleSaves,
): {
  stamps: RowStamps;
  builders: BuilderGuards;
  check: StatementCheck;
} {
  const { dataSource, entities, entityOf } = shared;
  const tokenValues = new TokenValues();
  const access = new WriteAccess(shared);
  const stamps = new RowStamps(shared, access.probes);
  const writeGuards = entities.map((entity) => new WriteGuard(entity, shared, tokenValues, stamps, access));
  const junctions = new JunctionGuard(shared, stamps, access);
  const builders = new BuilderGuards(shared, access, tokenValues, junctions);
  dataSource.subscribers.unshift(tokenChangeFilter(entityOf));
  dataSource.subscribers.push(...writeGuards, junctions);
  interceptBuilders(dataSource, {
    write: (builder, method) => builders.intercept(builder, method),
    read: (builder, query) => {
      const fenced = builder.expressionMap.aliases.find(
        (alias) => alias.hasMetadata && entityOf(alias.metadata),
      );
      if (!fenced) return query();
      const call = currentPersistCall();
      return singleSaves.noteRead(
        call
          ? (call.single?.read(builder, query) ?? query())
          : shared.readings.track(fenced.metadata.name, builder, query),
      );
    },
    relation: (...change) => junctions.changeRelation(...change),
  });
  return { stamps, builders, check: new StatementCheck(shared, builders, access.probes) };
}

/** Makes `runners` intercept every statement of the DataSource. */
function guardStatements({ dataSource, dialect, entities }: GuardDependencies, runners: RunnerGuard): void {
  // Collect the tables whose writes must be marked as guarded, for the trigger of `installWriteTrigger()`. Include
  // parent tables with a cascading foreign key, because a write to them also fires that trigger on the fenced table.
  const writers = new Set(entities.map(({ metadata }) => metadata));
  for (const { foreignKeys } of writers)
    for (const key of foreignKeys) if (cascadesOf(key).length > 0) writers.add(key.referencedEntityMetadata);
  const tables = [...writers].map(({ tableName }) => tableName);
  markGuardedWrites(dataSource, { dialect, tables, isUnfenced });
  // Intercept `createQueryRunner()` on the driver, because some code calls it there and not on the DataSource.
  const { driver } = dataSource;
  const createRunner = driver.createQueryRunner.bind(driver);
  override(driver, 'createQueryRunner', (mode): QueryRunner => runners.guard(createRunner(mode)));
}

function reject(why: string): never {
  throw new LockConfigInvalidError(`The DataSource ${why}.`);
}
