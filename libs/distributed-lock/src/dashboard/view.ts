import {
  grantName,
  heldSeconds,
  isSilent,
  longestHeldFirst,
  longHoldMs,
  readableKey,
  type HeldLock,
  type StaleWrite,
  type LockHolder,
  type RecentActivity,
  type WaitingCalls,
} from '../core/index.js';
import type { Snapshot } from './feed.js';

/*
 * What a page shows of a snapshot. Search, filters and sorting are done here, so that a page with thousands of locks gets only the rows that
 * it shows. browser/ renders these shapes, and decides nothing.
 */

/**
 * - `silent`: the holder has missed its renewals. The lock frees itself soon.
 * - `long`: the holder renews its lock, but its work takes much longer than usual. It may hang.
 */
export type LockCondition = 'fine' | 'silent' | 'long';

export interface LockRow {
  /** Names the lock in links: its {@link name}, and for a permit the end of its token. */
  readonly id: string;
  /** The key, and its tenant before it if the application has tenants. */
  readonly name: string;
  readonly key: string;
  readonly template: string;
  readonly holder: LockHolder;
  /** How many may hold the key at the same time. There is a row for each. */
  readonly permits?: number | undefined;
  readonly ttlMs: number;
  readonly remainingMs: number;
  readonly usualMs?: number;
  /** Calls that wait for it. */
  readonly waiting: number;
  /** Calls that have waited for it in vain in the last minutes. They may come again. */
  readonly failed: number;
  readonly condition: LockCondition;
}

/** A lock that the page says more about. */
export interface LockInFull extends LockRow {
  readonly guards: readonly string[];
  readonly methods: readonly string[];
  readonly calls: readonly WaitingCalls[];
  /** How many more locks its holder has. */
  readonly others: number;
}

export interface ShownStaleWrite extends StaleWrite {
  /** How long the late owner had had the lock when it was taken over. Null where tokens are no times, or nobody had taken over. */
  readonly takenOverAfterMs: number | null;
}

export interface PageView
  extends
    Omit<RecentActivity, 'lateWrites' | 'timeouts'>,
    Pick<Snapshot, 'only' | 'answerMs' | 'awayMs' | 'ageMs' | 'unlisted'>,
    Pick<About, 'namespace' | 'mayRelease' | 'store'> {
  readonly lateWrites: readonly ShownStaleWrite[];
  /** Those that match the search, by filter. */
  readonly counts: Readonly<Record<Filter, number>>;
  /** The first of them, as the page has asked. */
  readonly rows: readonly LockRow[];
  /** All locks, whatever somebody searches for. */
  readonly total: number;
  /** How many of them need somebody. */
  readonly troubled: number;
  /** The one that needs somebody most. */
  readonly worst: LockInFull | null;
  /** The one with the most calls that wait for it, or have timed out on it. Null if no lock has any. */
  readonly contended: LockInFull | null;
  /** The lock that is open on the page. Null: nobody has held it for more than a second. */
  readonly open: LockInFull | null;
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

/** What a page is told beside the locks. */
export interface About {
  /** Of the application. Empty if it has none. */
  readonly namespace: string;
  readonly mayRelease: boolean;
  /** The kind of store. */
  readonly store: string;
  /** See {@link LockRow.name}. */
  readonly nameOf: (lock: HeldLock) => string;
  /** Entities whose late writes are refused under this lock. */
  readonly guardsOf: (lock: HeldLock) => readonly string[];
  /** Methods that take this lock. */
  readonly methodsOf: (lock: HeldLock) => readonly string[];
}

/** What a page asks for. */
export interface PageQuery {
  readonly find: string;
  readonly only: Filter;
  readonly sort: keyof typeof COLUMNS;
  readonly up: boolean;
  readonly limit: number;
  readonly open: string;
}

const MOST_ROWS = 2_000;

/** Everything in it comes from a request. What makes no sense becomes the usual. */
export function readQuery(given: Readonly<Record<string, unknown>>): PageQuery {
  const text = (name: string): string => (typeof given[name] === 'string' ? given[name] : '');
  const oneOf = <K extends string>(name: string, known: Readonly<Record<K, unknown>>, usual: K): K =>
    Object.hasOwn(known, text(name)) ? (text(name) as K) : usual;
  return {
    find: text('find').trim().toLowerCase(),
    only: oneOf('only', FILTERS, 'all'),
    sort: oneOf('sort', COLUMNS, 'held'),
    up: text('up') === '1',
    limit: Math.min(Math.max(Number(text('limit')) || 200, 1), MOST_ROWS),
    open: text('open'),
  };
}

export function viewOf(
  { held, waiting, unlisted, past: told, only, answerMs, awayMs, ageMs }: Snapshot,
  query: PageQuery,
  { nameOf, guardsOf, methodsOf, ...about }: About,
): PageView {
  const calls = new Map<string, WaitingCalls[]>();
  for (const one of waiting) calls.set(one.qualifiedKey, [...(calls.get(one.qualifiedKey) ?? []), one]);
  const callsFor = ({ qualifiedKey }: HeldLock): readonly WaitingCalls[] => calls.get(qualifiedKey) ?? [];
  const { timeouts, ...past } = told;
  const failures = new Map(timeouts.sums);

  const locks = new Map(
    held.map((lock) => {
      const waiting = callsFor(lock).reduce((sum, one) => sum + one.calls, 0);
      const failed = failures.get(grantName({ key: lock.key, token: lock.holder.token })) ?? 0;
      return [rowOf(lock, { waiting, failed }, nameOf(lock)), lock];
    }),
  );
  const all = [...locks.keys()];
  const troubled = all.filter(FILTERS.look).sort(byUrgency);
  const found = all.filter(({ id, holder, template }) =>
    `${id} ${readableKey(id)} ${holder.name} ${template} ${holder.token}`.toLowerCase().includes(query.find),
  );
  const inFull = (row: LockRow | undefined): LockInFull | null => {
    const lock = row && locks.get(row);
    if (!lock) return null;
    const others = all.filter(({ holder }) => holder.name === row.holder.name).length - 1;
    return { ...row, guards: guardsOf(lock), methods: methodsOf(lock), calls: callsFor(lock), others };
  };
  return {
    ...{ ...about, ...past, only, answerMs, awayMs, ageMs, unlisted },
    lateWrites: past.lateWrites.map((write) => ({
      ...write,
      takenOverAfterMs: TOKENS_ARE_TIMES.test(about.store) ? betweenTokens(write) : null,
    })),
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
    worst: inFull(troubled[0]),
    contended: inFull(all.filter((row) => callsOf(row) > 0).sort(byUrgency)[0]),
    open: inFull(rowNamed(query.open, all)),
  };
}

/** A log line has the key without its tenant, and an operator types ids without their encoding. */
function rowNamed(name: string, rows: readonly LockRow[]): LockRow | undefined {
  if (name === '') return undefined;
  return (
    rows.find(({ id }) => id === name) ??
    rows.find(({ key }) => key === name) ??
    rows.find(({ id, key }) => readableKey(id) === name || readableKey(key) === name)
  );
}

/** Stores whose tokens are the time of the grant, in microseconds. */
const TOKENS_ARE_TIMES = /^(?:memory|redis|postgres|mysql|sqlite|postgres-advisory|mysql-named-lock)$/;

function betweenTokens({ token, successor }: StaleWrite): number | null {
  return token !== null && successor ? (successor.token - token) / 1_000 : null;
}

type Demand = Pick<LockRow, 'waiting' | 'failed'>;

function rowOf(lock: HeldLock, demand: Demand, name: string): LockRow {
  const { key, template, holder, permits, ttlMs, remainingMs, usualMs } = lock;
  const id = permits === undefined ? name : `${name}#${String(holder.token).slice(-8)}`;
  return {
    ...{ id, name, key, template, holder, permits, ttlMs, remainingMs, usualMs, ...demand },
    condition: conditionOf(lock, demand),
  };
}

/**
 * If nobody knows how long the work usually takes, it is too long as soon as somebody has to wait for it. Whoever has waited in vain counts
 * as well: a client that tries again and again would otherwise be forgotten between two tries.
 */
function conditionOf({ holder, ttlMs, remainingMs, usualMs }: HeldLock, demand: Demand): LockCondition {
  if (isSilent(remainingMs, ttlMs)) return 'silent';
  const isJudged = usualMs !== undefined || callsOf(demand) > 0;
  return isJudged && (holder.heldMs ?? 0) >= longHoldMs(usualMs) ? 'long' : 'fine';
}

const callsOf = ({ waiting, failed }: Demand): number => waiting + failed;

/** What hangs comes before what is silent, because that frees itself. */
function byUrgency(one: LockRow, next: LockRow): number {
  return (
    Number(next.condition === 'long') - Number(one.condition === 'long') ||
    callsOf(next) - callsOf(one) ||
    longestHeldFirst(one, next)
  );
}

function sorted(rows: readonly LockRow[], { sort, up }: PageQuery): LockRow[] {
  const valueOf = COLUMNS[sort];
  const turn = up ? 1 : -1;
  return [...rows].sort((one, next) => {
    const [first, second] = [valueOf(one), valueOf(next)];
    if (first === second) return COLUMNS.token(one) - COLUMNS.token(next);
    return first < second ? -turn : turn;
  });
}
