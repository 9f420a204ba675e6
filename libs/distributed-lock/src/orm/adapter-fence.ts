// The fence that a `FencedDatabase` creates for itself. There are no entities here, so a lock protects the database if
// its key matches one of the configured key templates.

import {
  isLive,
  type KeyTemplate,
  type Lease,
  matchKey,
  mistakesOf,
  mistakeText,
  raise,
  raiseOnce,
  receivedTokens,
  rejectMistakes,
  unavailableDatabase,
} from '../core/index.js';
import { TenantKeys } from '../fences/index.js';
import type { LockService } from '../locks/index.js';
import {
  DatabaseFence,
  FENCE_TABLE,
  FENCED_TRANSACTIONS,
  fenceTableSql,
  OldReadCheck,
  type PoolLoad,
  type ProtectedData,
  StaleSessions,
} from '../sql/fence/index.js';
import {
  isBehindPooler,
  requireClosedTables,
  requireUsableTable,
  type SqlDatabase,
  type SqlSession,
} from '../sql/index.js';
import { keyDigests } from '../sql/write-trigger/index.js';
import { type PinnedToken, SessionWatch, type TransactionTracker } from '../transaction/index.js';
import type { Nesting } from './nesting.js';
import { PoolMeter } from './pool-meter.js';
import { inspectTriggers } from './required-triggers.js';
import { identify, type TableIdentity } from './same-database.js';
import type { PinExpression } from './session-protocols.js';

export const BOOT_STEP_MS = 15_000;
const CREATOR = '`npx nestjs-distributed-lock schema` prints the SQL';

interface AdapterFenceOptions {
  readonly database: SqlDatabase;
  readonly locks: LockService;
  readonly templates: readonly KeyTemplate[];
  /** Those that need a write trigger. */
  readonly guardedTemplates: readonly KeyTemplate[];
  readonly tenant: string | undefined;
  readonly idleLimitMs: number | false | undefined;
  readonly poolSize: number | undefined;
  readonly isOpen: () => boolean;
  /** The part of `verify` that stores nothing about this program. */
  readonly inspectTables: () => Promise<void>;
  readonly verify: () => Promise<void>;
  readonly nesting: Nesting<unknown>;
}

export class AdapterFence extends DatabaseFence {
  readonly staleSessions: StaleSessions;
  readonly sessions: SessionWatch;
  readonly poolMeter: PoolMeter;
  readonly tracker: TransactionTracker;
  readonly #tenantKeys: TenantKeys;
  readonly #oldReads: OldReadCheck;
  readonly #limits: { behindPooler: boolean };

  constructor(private readonly options: AdapterFenceOptions) {
    const { database, locks, templates, tenant, idleLimitMs, nesting } = options;
    const limits = { behindPooler: false, limitMs: idleLimitMs };
    const staleSessions = new StaleSessions(database, limits, locks.events);
    const tenantKeys = new TenantKeys(locks, tenant);
    const entities = templates.map((template) => ({ name: FENCED_TRANSACTIONS, template }));
    const poolMeter = new PoolMeter();
    const poolLoad = (): PoolLoad | undefined => poolMeter.load;
    super({ ...options, poolLoad, entities, tenantKeys, staleSessions, creator: CREATOR, onAcquire: true });
    this.poolMeter = poolMeter;
    this.staleSessions = staleSessions;
    this.sessions = new SessionWatch(locks.events);
    this.tracker = {
      ...nesting.tracker,
      noteAcquired: (lease) => {
        if (nesting.hasTransactionLibrary && !this.concerns(lease)) nesting.noteUnfenced(lease);
      },
    };
    this.#tenantKeys = tenantKeys;
    this.#oldReads = new OldReadCheck(database, 'GLOBAL', { isTenant: tenant !== undefined });
    this.#limits = limits;
  }

  override async raise(lease: Lease, timeoutMs: number): Promise<void> {
    await super.raise(lease, timeoutMs);
    // The acquisition may have given up meanwhile.
    if (this.concerns(lease) && isLive(lease.state))
      this.options.nesting.noteAcquired(lease, this.upSince(lease));
  }

  /**
   * The fencing tokens that the current call has received from its caller, for keys that match one of the key
   * templates.
   */
  receivedTokens(): readonly PinnedToken[] {
    return receivedTokens()
      .filter(({ key }) => this.#templateOf(key))
      .map(({ key, token }) => ({ key, token, qualifiedKey: this.#tenantKeys.qualify(key) }));
  }

  /**
   * Checks on our own connections that the fence table is usable. Resolves with the table's identity, which shows
   * whether another connection uses the same table.
   */
  async inspect(): Promise<TableIdentity> {
    const { database, own } = this;
    const table = {
      name: FENCE_TABLE,
      keeps: 'fence',
      create: fenceTableSql(database),
      creator: CREATOR,
    } as const;
    await requireUsableTable(database, table, (timeoutMs) =>
      own
        .run(timeoutMs, (session) =>
          this.rows.read(session, '').then(() => requireClosedTables(session, database)),
        )
        .then(() => null),
    );
    return own.run(BOOT_STEP_MS, async (session) => {
      if (database.dialect === 'postgres') {
        const [row] = (await session.query('SELECT pg_backend_pid() AS pid')) as { pid: number }[];
        this.#limits.behindPooler = isBehindPooler(session.connection, row?.pid);
      }
      await this.#oldReads.run(session);
      return identify(session, database, FENCE_TABLE);
    });
  }

  /** @throws {LockConfigInvalidError} a key has never had a write trigger */
  async requireTriggers(): Promise<void> {
    const { guardedTemplates, tenant } = this.options;
    if (guardedTemplates.length === 0) return;
    const checking = this.own.run(BOOT_STEP_MS, async (session) => {
      const { mistakes, warnings, remember } = await inspectTriggers(
        this.database,
        session,
        guardedTemplates,
      );
      await remember();
      return { mistakes, warnings };
    });
    const { mistakes, warnings } = await checking.catch((error: unknown) => {
      throw unavailableDatabase('The database of FencedDatabase', error) ?? error;
    });
    rejectMistakes(mistakes);
    for (const warning of warnings) (tenant === undefined ? raise : raiseOnce)(warning);
  }

  async setupMistakes(): Promise<readonly string[]> {
    const { inspectTables, guardedTemplates } = this.options;
    const ofTables = await mistakesOf(inspectTables);
    const ofTriggers = await this.own
      .run(BOOT_STEP_MS, (session) => inspectTriggers(this.database, session, guardedTemplates))
      .then(({ mistakes }) => mistakes.map(mistakeText))
      .catch(() => []);
    return [...ofTables, ...ofTriggers, ...(await this.claims.mistakes())];
  }

  /**
   * Checks the owner's token in this transaction, and locks its fence row until the transaction ends.
   *
   * @returns `superseded` if the key has a newer owner, and the transaction goes on without it
   * @throws {FencedOutError} the key has a newer owner, and the transaction still needs this lock
   */
  async pin(
    session: SqlSession,
    owner: PinnedToken,
    isNeeded = (): boolean => true,
  ): Promise<'pinned' | 'superseded'> {
    const rejection = await this.tryPin(session, owner);
    if (!rejection) return 'pinned';
    if (!isNeeded()) return 'superseded';
    await this.reportRejected(owner);
    throw rejection;
  }

  /** Like {@link pin}, as part of another statement on PostgreSQL. */
  pinExpression(owner: PinnedToken): PinExpression {
    return (bind) => this.rows.pinExpression(owner, bind);
  }

  /** What tells the write trigger that a transaction runs under these keys. */
  digestsOf(owners: readonly PinnedToken[]): string {
    let digests = '';
    for (const { key } of owners) {
      const template = this.#templateOf(key);
      if (template) digests += keyDigests(template, key);
    }
    return digests;
  }

  protected verify(): Promise<void> {
    return this.options.verify();
  }

  protected reportStale(_data: ProtectedData, token: PinnedToken): Promise<void> {
    return this.reportRejected(token);
  }

  #templateOf(key: string): KeyTemplate | undefined {
    return this.options.templates.find((template) => matchKey(template, key));
  }
}
