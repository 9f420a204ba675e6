// The commands that need a store (`ls`, `show`, `release` and `doctor`). `run()` opens the store,
// calls a command and prints its result.

import {
  urlFlag,
  withoutPassword,
  type InspectionTerms,
  type ServerReport,
  type StoresAt,
} from '../../addresses/index.js';
import {
  printable,
  findHeld,
  readableKey,
  describeDuration,
  isLockError,
  hasMissedRenewal,
  isUnresponsive,
  longHoldMs,
  rootCauseMessage,
  shellCommand,
  systemClock,
  warningText,
  type HeldLock,
  type LockHolder,
  type LockStatus,
} from '../../core/index.js';
import { stepsOnRedis } from '../../idempotency/index.js';
import { UsageError, type CliArgs } from './args.js';
import { hasRecords, inspectRecordStore, withRecords } from './open-records.js';
import { withFence, type OpenStore } from './open-store.js';
import { describePlace, locationFlags, table } from './output.js';

/** The output of a command. */
export interface CommandResult {
  /** Printed by default. */
  readonly text: string;
  /** Printed with `--json`. */
  readonly data: unknown;
  readonly isFine: boolean;
}

export type Command = (args: CliArgs, store: OpenStore) => Promise<CommandResult>;

export const commands: Readonly<Record<string, Command> & Record<'ls' | 'show', Command>> = {
  ls: list,
  show,
  release,
  doctor,
};

/** `ls` shows at most this many held locks and this many waits, the longest first. */
const MAX_ROWS = 100;

async function list(args: CliArgs, store: OpenStore): Promise<CommandResult> {
  const { key: typedPrefix = '' } = args;
  const { at, address, prefix } = store;
  if (!at.locks.board) {
    throw new UsageError(
      `${address} keeps no list of its locks. Look up one key: npx nestjs-distributed-lock show KEY`,
    );
  }
  const reports = await store.locks.list({ store: address, limit: Infinity });
  const matchesPrefix = ({ qualifiedKey }: Pick<HeldLock, 'qualifiedKey'>): boolean =>
    qualifiedKey.startsWith(prefix + typedPrefix) ||
    (qualifiedKey.startsWith(prefix) &&
      readableKey(qualifiedKey.slice(prefix.length)).startsWith(printable(typedPrefix)));
  /** Adds the key without its namespace and tenant, which is the form that the other commands accept. */
  const named = <Entry extends Pick<HeldLock, 'qualifiedKey'>>(one: Entry) => ({
    ...one,
    key: one.qualifiedKey.slice(prefix.length),
  });
  const held = reports.held
    .filter(matchesPrefix)
    .slice(0, MAX_ROWS)
    .map((lock) => ({ ...named(lock), isAlive: !hasMissedRenewal(lock) }));
  const waiting = reports.waiting.filter(matchesPrefix).slice(0, MAX_ROWS).map(named);
  const waitersFor = (key: string): string => {
    const calls = waiting.filter((each) => each.key === key);
    return calls[0] ? `${countOf(calls)}, up to ${describeDuration(calls[0].waitedMs)}` : '-';
  };
  const heldKeys = new Set(held.map(({ key }) => key));
  const awaitedKeys = new Set(waiting.map(({ key }) => key).filter((key) => !heldKeys.has(key)));
  const rows = [
    ...held.map(({ key, holder, isAlive, remainingMs, permits }) => {
      const state = isAlive ? 'renewal not overdue' : `not renewed, free in ${describeDuration(remainingMs)}`;
      const who = nameOf(holder) + (permits === undefined ? '' : ` (1 of ${permits} permits)`);
      return [describeDuration(holder.heldMs ?? 0), readableKey(key), who, state, waitersFor(key)];
    }),
    ...[...awaitedKeys].map((key) => [
      '-',
      readableKey(key),
      '(many, each for a moment)',
      '-',
      waitersFor(key),
    ]),
  ];
  const text =
    rows.length > 0
      ? `${table([['HELD FOR', 'KEY', 'HOLDER', 'STATE', 'WAITING'], ...rows])}\n\n` +
        `More about one of them, and how to free it: ${shellCommand('show', 'KEY', locationFlags(args))}`
      : `No lock has been held for more than a second.\n${describePlace(args, 'locks')}`;
  return { text, data: { held, waiting }, isFine: true };
}

async function show(args: CliArgs, store: OpenStore): Promise<CommandResult> {
  const [status, ...alike] = await lookUp(args, store);
  const shown = await describe(args, status, store);
  const notes = alike.map(
    ({ key }) => `\nAnother held key reads the same. It is stored as ${printable(key)}`,
  );
  return { ...shown, text: shown.text + notes.join('') };
}

/** The status of each held key that the typed key may stand for. */
async function lookUp(args: CliArgs, store: OpenStore): Promise<readonly [LockStatus, ...LockStatus[]]> {
  const typed = requireKey(args);
  // Reports only widen the search. Without them, a lock can still be found and released.
  const reported = await reportedLocks(store).catch(() => []);
  const keys = reported.flatMap(({ qualifiedKey }) =>
    qualifiedKey.startsWith(store.prefix) ? qualifiedKey.slice(store.prefix.length) : [],
  );
  return findHeld(typed, (key) => store.locks.show(key, { store: store.address }), keys);
}

const COOLDOWN_STAYS = 'A cooldown cannot be force-released: wait for its end.';

async function describe(args: CliArgs, status: LockStatus, store: OpenStore): Promise<CommandResult> {
  const { key, holder } = status;
  if (!holder) return { ...(await describeUnheld(args, status, store)), isFine: true };
  if (status.permits !== undefined) return describePermits(args, key, status);
  if (holder.token === null) {
    const text = `No work runs under "${readableKey(key)}". It was released, and stays taken for ${describeDuration(status.remainingMs ?? 0)} (minHoldMs). ${COOLDOWN_STAYS}`;
    return { text, data: status, isFine: true };
  }
  const lock = await findReport(status, store);
  // True only means that no renewal is overdue. Null: the TTL is unknown, because only the report has it.
  const isAlive =
    lock && status.remainingMs !== null ? !isUnresponsive(status.remainingMs, lock.ttlMs) : null;
  const release = releaseCommand(args, key, holder.token);
  const text = [
    [describeHolder(key, holder), describeLease(status, lock?.ttlMs)].join(' '),
    ...(isAlive === false ? [] : describeWork(holder, lock?.usualMs)),
    store.at.locks.board ? describeWaiters(status) : 'This store does not know who waits.',
    isAlive === false
      ? `\nTo force-release it before that:\n  ${release}`
      : `\nCheck ${holder.name || 'its process'} first. If it cannot finish, force-release the lock:\n  ${release}`,
  ];
  return { text: text.join('\n'), data: { ...status, isAlive, release }, isFine: true };
}

function describePermits(args: CliArgs, key: string, status: LockStatus): CommandResult {
  const holders = [status.holder, ...status.others].flatMap((holder) => holder ?? []);
  const rows = holders.map(({ token, heldMs, name }) =>
    token === null
      ? ['-', '(released, and kept for minHoldMs)', '-']
      : [describeDuration(heldMs ?? 0), name || 'A process without a name', String(token)],
  );
  const [heldToken] = holders.flatMap(({ token }) => token ?? []);
  const text = [
    `${holders.length} of ${status.permits} permits of "${readableKey(key)}" are taken:`,
    table([['HELD FOR', 'HOLDER', 'TOKEN'], ...rows]),
    describeWaiters(status),
    heldToken === undefined
      ? `\n${COOLDOWN_STAYS}`
      : `\nTo force-release one of them, with its token:\n  ${releaseCommand(args, key, heldToken)}`,
  ];
  return { text: text.join('\n'), data: status, isFine: true };
}

/**
 * Describes a key that is not held. Logs omit the namespace and the tenant, so it also lists the held keys that differ
 * only in those.
 */
async function describeUnheld(args: CliArgs, status: LockStatus, store: OpenStore) {
  const { key } = status;
  const held = (await reportedLocks(store)).filter((lock) => readableKey(lock.key) === readableKey(key));
  const namesakes = held.map(({ qualifiedKey }) => qualifiedKey);
  const others =
    namesakes.length > 0
      ? ` But with a namespace or a tenant there is:\n${namesakes.map((name) => `  ${printable(name)}`).join('\n')}\n` +
        'Add --namespace and --tenant, or pass the full key without them.'
      : ` ${describePlace(args, 'locks')}`;
  return { text: `No process holds "${readableKey(key)}".${others}`, data: { ...status, namesakes } };
}

/** The locks that processes have reported as held. Empty if the store does not support reports. */
async function reportedLocks({ locks, at, address }: OpenStore): Promise<readonly HeldLock[]> {
  return at.locks.board ? (await locks.list({ store: address, limit: Infinity })).held : [];
}

/** The holder's own report on this lock, if there is one. */
async function findReport(
  { qualifiedKey, holder }: LockStatus,
  store: OpenStore,
): Promise<HeldLock | undefined> {
  return (await reportedLocks(store)).find(
    (lock) => lock.qualifiedKey === qualifiedKey && lock.holder.token === holder?.token,
  );
}

/** Compares the hold time with the usual duration of the work. */
function describeWork({ heldMs }: LockHolder, usualMs: number | undefined): string[] {
  const isLong = (heldMs ?? 0) >= longHoldMs(usualMs);
  if (usualMs === undefined) return isLong ? ['Its work may hang: its usual duration is unknown.'] : [];
  const usual = `usually takes ${describeDuration(usualMs)}`;
  return [isLong ? `Its work seems to hang: it ${usual}.` : `Its work ${usual}.`];
}

async function release(args: CliArgs, store: OpenStore): Promise<CommandResult> {
  requireKey(args);
  const { token, reason, fence } = args;
  if (token === undefined) {
    const shown = await show(args, store);
    return { ...shown, text: `Nothing was released: --token is missing.\n${shown.text}`, isFine: false };
  }
  if (!reason) throw new UsageError("Nothing was released: give a reason, e.g. --reason 'it hangs'.");
  const found = await lookUp(args, store);
  const hasToken = ({ holder, others }: LockStatus): boolean =>
    [holder, ...others].some((each) => each?.token === token);
  const { key, permits } = found.find(hasToken) ?? found[0];
  const result = await withFence(store, () =>
    store.locks.forceRelease(key, { store: store.address, token, reason }),
  );
  const { released, holder } = result;
  const rejectsStaleWrites = released && fence !== undefined && permits === undefined;
  const data = { key, ...result, reason, refusesLateWrites: rejectsStaleWrites };
  if (!released) {
    const now = !holder
      ? `No process holds "${readableKey(key)}".`
      : holder.token === null
        ? (await show(args, store)).text
        : `${describeHolder(key, holder)} Its token is ${holder.token}.`;
    return { text: `Nothing was released: the holder with this token has gone. ${now}`, data, isFine: false };
  }
  const text = [
    `${permits === undefined ? '' : 'A permit of '}"${readableKey(key)}" is free. ${nameOf(holder)} has lost it, and learns of it at its next renewal.`,
    rejectsStaleWrites
      ? 'The database rejects its further writes to guarded tables.'
      : 'Its work continues, and can still write. Stop its process if you can.',
  ];
  if (!rejectsStaleWrites && permits === undefined) text.push(GUARDED_ONLY);
  return { text: text.join(' '), data, isFine: true };
}

/** The CLI cannot see whether the lock guards a table, so this note states the condition. */
const GUARDED_ONLY =
  'Only guarded tables reject stale writes: from the next owner on, or at once with --fence DATABASE_URL.';

/**
 * `doctor` reports a clock skew from this size on. The tokens of most stores are timestamps, and a service rejects a
 * received token that is a minute ahead of its database.
 */
const MAX_CLOCK_SKEW_MS = 5_000;

async function doctor(args: CliArgs, store: OpenStore): Promise<CommandResult> {
  const { minReplicas, namespace, fence = '', replicas, poolSize, appPoolSize } = args;
  const findings: string[] = [];
  const { at, address, database } = store;
  await store.locks.open().catch((error: unknown) => {
    if (!isLockError(error) || error.code !== 'LOCK_CONFIG_INVALID') throw error;
    findings.push(error.message);
  });
  if (findings.length === 0)
    await store.locks.probe(address).catch((error: unknown) => {
      findings.push(`${address} cannot grant locks: ${rootCauseMessage(error)}.`);
    });
  const connections = { replicas, poolSize, appPoolSize, hasFence: !database || fence === args.store };
  const inspected = await reportsAt(at, { keeps: 'locks', minReplicas, connections, namespace }).catch(
    (error: unknown) => {
      if (findings.length === 0) throw error;
      return []; // a missing permission that is already reported also fails the inspection
    },
  );
  const ofFence = connections.hasFence ? undefined : { ...connections, hasFence: true };
  const reports = [
    ...inspected,
    ...(database ? await reportsAt(database, { keeps: 'fences', connections: ofFence, namespace }) : []),
  ];
  const records = await inspectRecordStore(args);
  // The stores and the fence may share a database.
  for (const finding of [...findingsIn(reports), ...(records?.findings ?? [])])
    if (!findings.includes(finding)) findings.push(finding);
  if (await keepsStepsOnRedis(args, store))
    findings.push(`${warningText(stepsOnRedis())} Then add --idempotency-store URL here.`);
  const inspectedAddresses = [...new Set([address, ...(database ? [withoutPassword(fence)] : [])])].join(
    ' and ',
  );
  const unchecked = reports.flatMap((report) => report.unchecked ?? []);
  const verdict =
    unchecked.length > 0 ? 'no problem was found, but some checks could not run' : 'all is well';
  const text =
    findings.length > 0
      ? findings.map((each) => `- ${each}`).join('\n')
      : `${inspectedAddresses}: ${verdict}.`;
  const notes = [
    ...new Set([...unchecked, ...[...reports, records].flatMap((report) => report?.notes ?? [])]),
  ].filter((note) => !findings.includes(note));
  return {
    text: [text, ...notes.map((note) => `Note: ${note}`)].join('\n'),
    data: { findings, ...(notes.length > 0 && { notes }) },
    isFine: findings.length === 0,
  };
}

const STEPS_TIMEOUT_MS = 5_000;

async function keepsStepsOnRedis(args: CliArgs, store: OpenStore): Promise<boolean> {
  if (!hasRecords(args, store)) return false;
  return withRecords(args, store, async ({ store: { journal } }) => {
    // A user that may only touch locks cannot read it.
    return (await journal?.wasOpened?.(STEPS_TIMEOUT_MS).catch(() => false)) ?? false;
  });
}

async function reportsAt(at: StoresAt, terms: InspectionTerms): Promise<readonly ServerReport[]> {
  return (await at.inspect?.(terms)) ?? [];
}

function findingsIn(reports: readonly ServerReport[]): readonly string[] {
  return reports.flatMap(({ address, findings, clockAheadMs }) => {
    if (Math.abs(clockAheadMs) < MAX_CLOCK_SKEW_MS) return findings;
    const side = clockAheadMs > 0 ? 'ahead of' : 'behind';
    return [
      ...findings,
      `The clock of ${address} is ${describeDuration(Math.abs(clockAheadMs))} ${side} that of this machine. Tokens are timestamps, and a service rejects ` +
        'those that are a minute ahead of its database. Let NTP set both clocks.',
    ];
  });
}

function requireKey({ command, key }: CliArgs): string {
  if (key) return key;
  throw new UsageError(`Which lock? Write: npx nestjs-distributed-lock ${command} invoice:42`);
}

function nameOf(holder: LockHolder | null): string {
  return holder?.name || 'A process without a name';
}

function describeHolder(key: string, holder: LockHolder): string {
  const { heldMs } = holder;
  if (heldMs === null) return `${nameOf(holder)} holds "${readableKey(key)}".`;
  const since = new Date(systemClock.wallMs() - heldMs).toISOString().replace('T', ' ').slice(0, 19);
  return `${nameOf(holder)} has held "${readableKey(key)}" for ${describeDuration(heldMs)}, since ${since} UTC.`;
}

/** A lease shows when its holder last ran, but never that it still runs. */
function describeLease({ remainingMs }: LockStatus, ttlMs: number | undefined): string {
  if (remainingMs === null) return 'The key is free when it is released, or when its session ends.';
  const end = `the key is free in ${describeDuration(remainingMs)}`;
  // A lease that exceeds the reported TTL has been extended since the report.
  if (ttlMs === undefined || remainingMs > ttlMs)
    return `It is unknown whether it still renews the lock. Without a renewal, ${end}. Look again: only a renewal makes that time rise.`;
  if (isUnresponsive(remainingMs, ttlMs)) return `It has missed a renewal. Without one, ${end}.`;
  const ago = describeDuration(ttlMs - remainingMs);
  return `It acquired or last renewed the lock ${ago} ago, and may have stopped since. Without a renewal, ${end}.`;
}

function describeWaiters({ waiting }: LockStatus): string {
  if (waiting.length === 0) return 'At this moment, no call has waited for it for more than a second.';
  const each = waiting.map(
    ({ name, calls, waitedMs }) => `${name} (${calls}, up to ${describeDuration(waitedMs)})`,
  );
  return `${countOf(waiting)} for it: ${each.join(', ')}.`;
}

function countOf(waiting: readonly { readonly calls: number }[]): string {
  const calls = waiting.reduce((sum, each) => sum + each.calls, 0);
  return calls === 1 ? '1 call waits' : `${calls} calls wait`;
}

/** Passwords are omitted, because operators paste this text into chats. */
function releaseCommand(args: CliArgs, key: string, token: number): string {
  const fence = args.fence && urlFlag(args.fence);
  return shellCommand('release', key, {
    ...locationFlags(args),
    fence,
    token: String(token),
    reason: 'it hangs',
  });
}
