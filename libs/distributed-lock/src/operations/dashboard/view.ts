// Turns a snapshot into the view that the `live` route sends and `browser/` renders. Search, filters and sorting run
// here, so that the browser receives only the rows that it shows, even with thousands of locks.

import {
  grantName,
  heldSeconds,
  hasMissedRenewal,
  longestHeldFirst,
  longHoldMs,
  readableKey,
  recordNamed,
  type CommandFlags,
  type HeldLock,
  type StaleWrite,
  type LockHolder,
  type RecentActivity,
  type WaitingCalls,
} from '../../core/index.js';
import { isTick } from '../../jobs/scheduling/index.js';
import type { Snapshot } from './feed.js';

/**
 * - `silent`: the holder has missed its renewals, so the lock expires soon.
 * - `long`: the holder renews its lock, but its work takes much longer than usual. It may hang.
 */
type LockCondition = 'fine' | 'silent' | 'long';

export interface LockRow {
  /** Identifies the row in links: the lock's {@link name}, and for a permit the last digits of its token. */
  readonly id: string;
  /** The key, prefixed with its tenant if the application has tenants. */
  readonly name: string;
  readonly key: string;
  readonly template: string;
  readonly holder: LockHolder;
  /** How many owners may hold the key at the same time. Each has its own row. */
  readonly permits?: number | undefined;
  readonly ttlMs: number;
  readonly remainingMs: number;
  readonly usualMs?: number;
  /** How many calls are waiting for the lock. */
  readonly waiting: number;
  /** How many calls timed out on the lock in the last few minutes. They may be retried. */
  readonly failed: number;
  /** The record id of the idempotent call that holds the lock. */
  readonly recordId?: string | undefined;
  /**
   * How many retries of the idempotent call that holds the lock have failed in the last few minutes. A retry waits for
   * the call's record and not for the lock, so it is not counted in `waiting`.
   */
  readonly retries: number;
  readonly condition: LockCondition;
}

/** A row with the details that the dashboard shows for a highlighted or selected lock. */
export interface LockDetails extends LockRow {
  readonly guards: readonly string[];
  readonly methods: readonly string[];
  readonly calls: readonly WaitingCalls[];
  /** How many other locks the holder of this lock has. */
  readonly others: number;
}

export interface ShownStaleWrite extends StaleWrite {
  /** True if an operator had force-released the writer's lock. */
  readonly wasReleased: boolean;
  /** The time from that release, or else from the successor's acquisition, to the write. Null if it is unknown. */
  readonly lateMs: number | null;
}

export interface DashboardView
  extends
    Omit<RecentActivity, 'lateWrites' | 'timeouts' | 'failedRetries'>,
    Pick<Snapshot, 'only' | 'answerMs' | 'awayMs' | 'ageMs' | 'unlisted' | 'calls' | 'jobs'>,
    Pick<About, 'namespace' | 'flags' | 'mayRelease' | 'mayControlJobs' | 'store' | 'hasTenants'> {
  readonly lateWrites: readonly ShownStaleWrite[];
  /** False while the data may be older than the action that the browser has just taken. */
  readonly isCurrent: boolean;
  /** The number of locks that match the search, by filter. */
  readonly counts: Readonly<Record<Filter, number>>;
  /** The matching locks, sorted and limited as the query says. Locks with waiting calls are exempt from the limit. */
  readonly rows: readonly LockRow[];
  /** The number of all locks, regardless of the search. */
  readonly total: number;
  /** The number of locks that need an operator's attention. */
  readonly troubled: number;
  /** The most urgent of the locks that need an operator's attention. */
  readonly worst: LockDetails | null;
  /** The most urgent lock that calls wait for or have timed out on. Null if there is none. */
  readonly contended: LockDetails | null;
  /**
   * The lock that the user has selected. Null if it is not in the snapshot, which lists only locks that have been held
   * for more than a second.
   */
  readonly open: LockDetails | null;
}

const FILTERS = {
  all: () => true,
  awaited: ({ waiting }: LockRow) => waiting > 0,
  look: ({ condition }: LockRow) => condition !== 'fine',
} as const;
type Filter = keyof typeof FILTERS;

const COLUMNS = {
  key: ({ key }: LockRow) => key,
  holder: ({ holder }: LockRow) => holder.name,
  held: heldSeconds,
  left: ({ remainingMs }: LockRow) => remainingMs,
  waiting: ({ waiting }: LockRow) => waiting,
  token: ({ holder }: LockRow) => holder.token ?? 0,
} as const;

/** What a view needs to know about the application, in addition to the snapshot. */
export interface About {
  /** The application's namespace. Empty if it has none. */
  readonly namespace: string;
  /** The flags that the command line needs to find the stores. */
  readonly flags: CommandFlags;
  readonly mayRelease: boolean;
  readonly mayControlJobs: boolean;
  readonly hasTenants?: boolean;
  /** The kind of store. */
  readonly store: string;
  /**
   * Returns a lock's display name: its key, prefixed with its tenant if the application has tenants. See {@link
   * LockRow.name}.
   */
  readonly nameOf: (lock: HeldLock) => string;
  /** The entities for which the database rejects stale writes under this lock. */
  readonly guardsOf: (lock: HeldLock) => readonly string[];
  /** Whether a key is the role of a leader. The process that serves the dashboard knows only its own roles. */
  readonly isRole: (key: string) => boolean;
  /** Methods that take this lock. */
  readonly methodsOf: (lock: HeldLock) => readonly string[];
}

/** The search, filter, order and selection that the browser requests. */
export interface DashboardQuery {
  readonly find: string;
  readonly only: Filter;
  readonly sort: keyof typeof COLUMNS;
  readonly up: boolean;
  readonly limit: number;
  readonly open: string;
  /** Set by the server: the number of the refresh that the browser waits for, after an action. */
  readonly refreshes?: number;
}

const MAX_ROWS = 2_000;

/** Parses untrusted query parameters. An invalid value is replaced by its default. */
export function readQuery(given: Readonly<Record<string, unknown>>): DashboardQuery {
  const text = (name: string): string => (typeof given[name] === 'string' ? given[name] : '');
  const oneOf = <K extends string>(name: string, known: Readonly<Record<K, unknown>>, fallback: K): K =>
    Object.hasOwn(known, text(name)) ? (text(name) as K) : fallback;
  return {
    find: text('find').trim().toLowerCase(),
    only: oneOf('only', FILTERS, 'all'),
    sort: oneOf('sort', COLUMNS, 'held'),
    up: text('up') === '1',
    limit: Math.min(Math.max(Number(text('limit')) || 200, 1), MAX_ROWS),
    open: text('open'),
  };
}

export function viewOf(
  {
    held,
    waiting,
    unlisted,
    past: activity,
    only,
    answerMs,
    awayMs,
    ageMs,
    calls: unfinished,
    jobs,
    refreshes = 0,
  }: Snapshot,
  query: DashboardQuery,
  { nameOf, guardsOf, methodsOf, isRole, ...about }: About,
): DashboardView {
  // A replica that stands by for a tick or a role waits by design, and delays no work.
  const delayed = waiting.filter(({ key }) => !isTick(key) && !isRole(key));
  const calls = Map.groupBy(delayed, ({ qualifiedKey }) => qualifiedKey);
  const callsFor = ({ qualifiedKey }: HeldLock): readonly WaitingCalls[] => calls.get(qualifiedKey) ?? [];
  const { timeouts, failedRetries, ...recent } = activity;
  const retriesByRecord = new Map(failedRetries?.sums.map(([name, sum]) => [recordNamed(name).id, sum]));
  const failures = new Map(timeouts.sums);

  // The old owner reports its lock until its next renewal.
  const released = new Set(recent.taken.map(grantName));
  const current = held.filter(({ key, holder }) => !released.has(grantName({ key, token: holder.token })));

  const locks = new Map(
    current.map((lock) => {
      const waiting = callsFor(lock).reduce((sum, one) => sum + one.calls, 0);
      const failed = failures.get(grantName({ key: lock.key, token: lock.holder.token })) ?? 0;
      const retries = retriesByRecord.get(lock.recordId ?? '') ?? 0;
      // A leader keeps its role for as long as it can, however short the earlier terms were.
      const shown = isRole(lock.key) ? { ...lock, usualMs: undefined } : lock;
      return [rowOf(shown, { waiting, failed, retries }, nameOf(lock)), lock];
    }),
  );
  const all = [...locks.keys()];
  const troubled = all.filter(FILTERS.look).sort(byUrgency);
  const found = all.filter(({ id, holder, template }) =>
    `${id} ${readableKey(id)} ${holder.name} ${template} ${holder.token}`.toLowerCase().includes(query.find),
  );
  const withDetails = (row: LockRow | undefined): LockDetails | null => {
    const lock = row && locks.get(row);
    if (!lock) return null;
    const others = all.filter(({ holder }) => holder.name === row.holder.name).length - 1;
    return { ...row, guards: guardsOf(lock), methods: methodsOf(lock), calls: callsFor(lock), others };
  };
  return {
    ...{ ...about, ...recent, only, answerMs, awayMs, ageMs, unlisted, calls: unfinished, jobs },
    lateWrites: recent.lateWrites.map((write) => shownWrite(write, recent.taken, about.store)),
    isCurrent: refreshes >= (query.refreshes ?? 0),
    counts: {
      all: found.length,
      awaited: found.filter(FILTERS.awaited).length,
      look: found.filter(FILTERS.look).length,
    },
    rows: sorted(found.filter(FILTERS[query.only]), query).filter(
      ({ waiting: calls }, i) => i < query.limit || calls > 0,
    ),
    total: all.length,
    troubled: troubled.length,
    worst: withDetails(troubled[0]),
    contended: withDetails(all.filter((row) => callsOf(row) > 0).sort(byUrgency)[0]),
    open: withDetails(rowNamed(query.open, all)),
  };
}

/**
 * Finds a row by its id. It also accepts the key without its tenant, as log lines show it, and the key without
 * percent-encoding, as an operator types it.
 */
function rowNamed(name: string, rows: readonly LockRow[]): LockRow | undefined {
  if (name === '') return undefined;
  return (
    rows.find(({ id }) => id === name) ??
    rows.find(({ key }) => key === name) ??
    rows.find(({ id, key }) => readableKey(id) === name || readableKey(key) === name)
  );
}

/** Stores whose tokens are the time of the grant, in microseconds. */
const TIMESTAMP_TOKEN_STORES = /^(?:memory|redis|postgres|mysql|sqlite|postgres-advisory|mysql-named-lock)$/;

function shownWrite(write: StaleWrite, releases: RecentActivity['taken'], store: string): ShownStaleWrite {
  const { token, heldMs, agoMs, loss } = write;
  const release = releases.find((one) => grantName(one) === grantName(write));
  // A forced release raises the fence by one, without an owner. That is no takeover.
  const isOfRelease = write.successor?.name === '' && write.successor.token - 1 === token;
  const successor = isOfRelease ? null : write.successor;
  const hasTimestamps = TIMESTAMP_TOKEN_STORES.test(store);
  const wasReleased = !!release || loss === 'released-by-hand' || (isOfRelease && hasTimestamps);
  const isTimed = !wasReleased && hasTimestamps && successor && token !== null && heldMs !== null;
  const sinceTakeoverMs = isTimed ? heldMs - (successor.token - token) / 1_000 : null;
  return { ...write, successor, wasReleased, lateMs: release ? release.agoMs - agoMs : sinceTakeoverMs };
}

type Demand = Pick<LockRow, 'waiting' | 'failed' | 'retries'>;

function rowOf(lock: HeldLock, demand: Demand, name: string): LockRow {
  const { key, template, holder, permits, ttlMs, remainingMs, usualMs, recordId } = lock;
  const id = permits === undefined ? name : `${name}#${String(holder.token).slice(-8)}`;
  return {
    ...{ id, name, key, template, holder, permits, ttlMs, remainingMs, usualMs, recordId, ...demand },
    condition: conditionOf(lock, demand),
  };
}

/**
 * Classifies a lock as `fine`, `silent` or `long`. If the usual duration of its work is unknown, it counts as `long`
 * only if other calls need it. That includes calls that have recently timed out on it. Otherwise a client that keeps
 * retrying would go unnoticed between two of its attempts.
 */
function conditionOf(lock: HeldLock, demand: Demand): LockCondition {
  const { holder, usualMs } = lock;
  if (hasMissedRenewal(lock)) return 'silent';
  const isJudged = usualMs !== undefined || callsOf(demand) > 0;
  return isJudged && (holder.heldMs ?? 0) >= longHoldMs(usualMs) ? 'long' : 'fine';
}

const callsOf = ({ waiting, failed, retries }: Demand): number => waiting + failed + retries;

/**
 * Sorts locks by urgency. A lock whose work may hang (`long`) comes before one whose holder has stopped renewing it,
 * because the latter expires by itself.
 */
function byUrgency(one: LockRow, next: LockRow): number {
  return (
    Number(next.condition === 'long') - Number(one.condition === 'long') ||
    callsOf(next) - callsOf(one) ||
    longestHeldFirst(one, next)
  );
}

function sorted(rows: readonly LockRow[], { sort, up }: DashboardQuery): LockRow[] {
  const valueOf = COLUMNS[sort];
  const direction = up ? 1 : -1;
  return [...rows].sort((one, next) => {
    const [first, second] = [valueOf(one), valueOf(next)];
    if (first === second) return COLUMNS.token(one) - COLUMNS.token(next);
    return first < second ? -direction : direction;
  });
}
