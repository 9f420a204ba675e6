// Logs one line when the state of a call changes: it is unfinished, its recovery fails, it waits, an operator has changed
// it, or it is finished. `IdempotencyService` passes it each event.

import {
  hasCode,
  inform,
  isLockError,
  markLogged,
  raise,
  readableKey,
  runOutside,
  shellCommand,
  shortId,
  warn,
  warningOf,
  WarnOnce,
  type Clock,
  type CommandFlags,
  type Timer,
} from '../../core/index.js';
import { isMissReason, REMINDER_MS, type SavedCall, type UnfinishedReason } from '../journal/saved-call.js';
import { isRetryableBusyLock } from '../outcomes/busy-locks.js';
import { applicationError, errorLine } from '../outcomes/error-line.js';
import type { IdempotencyHappening } from '../outcomes/idempotency-events.js';
import { describeWait } from './call-advice.js';
import type { CallReports, NamedRecord } from './call-reports.js';
import { callCommand, type CallName } from './call-view.js';

/**
 * The call that an event is about. An attempt's event has the call's identity. A recovery sweep's event has the
 * `SavedCall` from the journal.
 */
type Subject = Pick<NamedRecord, 'key' | 'label'> & Partial<NamedRecord & SavedCall>;

/** What this process has last logged about a call. */
type Logged =
  /**
   * An attempt is continuing an earlier attempt's call, and the call has not been logged as unfinished. `busyAttempt`
   * is the number of an attempt that failed on a busy lock. The next attempt gets the same number, and must not be
   * logged as a takeover after a crash.
   */
  | { readonly state: 'continued'; readonly busyAttempt?: number }
  | { readonly state: 'unfinished'; readonly recoveryError?: string }
  | { readonly state: 'waiting'; readonly reason: UnfinishedReason; readonly step: string | undefined };

/**
 * A call that this process has warned about. The process polls for an operator's changes to the call, to log them. All
 * times are from the monotonic clock.
 */
interface Watch {
  readonly name: CallName;
  /**
   * Operator changes made before this time are ignored: they are already logged, or they respond to an earlier warning.
   */
  sinceMs: number;
  readonly alarmAtMs: number;
  untilMs: number;
}

/**
 * The most calls that are tracked; beyond it, the oldest is evicted. The limit is needed because this process never
 * removes a call that another replica finishes.
 */
const MAX_CALLS = 10_000;
/** The events that show whether an attempt has gone on after its claim. */
const AFTER_VERDICT: readonly string[] = ['step', 'completed', 'failed', 'unfinished', 'outcome-unknown'];
const WATCH_PERIOD_MS = 5_000;
const OUTAGE_PAUSE_MS = 5 * 60_000;

export class CallLog {
  readonly #calls = new Map<string, Logged>();
  /** The calls, by record id, for which this process logs changes made on the command line. */
  readonly #watched = new Map<string, Watch>();
  /** The takeovers that are not reported yet, because the claim may only have served to read the journal. */
  readonly #takeovers = new Map<string, () => void>();
  readonly #storedChanges = new WarnOnce(MAX_CALLS);
  /** When a recovery that failed on an unavailable store was last logged, by the monotonic clock. */
  #outageAtMs = -Infinity;
  #timer: Timer | undefined;
  #isStopped = false;

  /** @param flags the flags that the command line needs to find this application's stores */
  constructor(
    private readonly reports: CallReports,
    private readonly flags: CommandFlags,
    private readonly clock: Clock,
  ) {}

  /**
   * @param isRecovery whether the event belongs to an attempt that a sweep has started
   * @param mayStop whether the call stops after a crash, unless it has stored steps
   */
  note(call: Subject, event: IdempotencyHappening, isRecovery: boolean, mayStop = false): void {
    if (this.#takeovers.size > 0 && AFTER_VERDICT.includes(event.type)) {
      if (event.type !== 'outcome-unknown') this.#takeovers.get(nameOf(call))?.();
      this.#takeovers.delete(nameOf(call));
    }
    switch (event.type) {
      case 'claimed':
        return this.#claimed(call, event, isRecovery, mayStop);
      case 'completed':
        return this.#finished(call, '');
      case 'failed':
        return this.#failed(call, event, isRecovery);
      case 'step':
        return this.#reached(call, event);
      case 'recovery-failed':
        return this.#recoveryFailed(call, event.cause);
      case 'unfinished':
        return this.#waits(call, event);
    }
  }

  /** @param reason undefined for a change from code, which needs nobody's attention */
  noteChange(name: CallName, change: string, reason: string | undefined): void {
    const values = settledValues(name, change, reason, this.flags);
    if (reason === undefined) inform('log', 'CALL_SETTLED', values);
    else warn('CALL_SETTLED', values);
  }

  noteStoredChanges({ key, operation, caller, tenant, unlogged = [] }: SavedCall): void {
    for (const { id, change, reason } of unlogged)
      if (this.#storedChanges.isFirst(id))
        this.noteChange({ id: '', key, operation, caller, tenant }, change, reason);
  }

  /** Call it when this process has logged a stopped call. It then also logs a change from the command line. */
  noteStopped(name: CallName): void {
    this.#watch({ ...name, label: '' });
  }

  stop(): void {
    this.#isStopped = true;
    this.#timer?.cancel();
  }

  #claimed(
    call: Subject,
    { takenOver, attempt }: Event<'claimed'>,
    isRecovery: boolean,
    mayStop: boolean,
  ): void {
    // This process has warned about an earlier call with this record id. A fresh claim suggests that an operator has
    // ended that call. Log the operator's change now, before any warning about the new call.
    if (!takenOver && this.#watched.has(call.id ?? '')) void this.#logRemoteChanges();
    if (!takenOver && !isRecovery) return void (this.#calls.size > 0 && this.#calls.delete(nameOf(call)));
    const logged = this.#calls.get(nameOf(call));
    // Warn of a takeover only after a crash, and only once per call. A crash uses up an attempt number. So if the new
    // attempt is number 1, its predecessor did not crash, but failed with an error that does not count as an attempt.
    const isNews = !logged || (logged.state === 'continued' && logged.busyAttempt !== attempt);
    const report = (): void => {
      this.reports.noteTakeover(call.label);
      if (isNews)
        warn('CALL_TAKEN_OVER', {
          label: call.label,
          key: readableKey(call.key),
          command: this.#command(call),
        });
    };
    if (takenOver && attempt > 1) {
      if (mayStop) this.#takeovers.set(nameOf(call), report);
      else report();
      limit(this.#takeovers);
    }
    if (!logged) this.#set(call, { state: 'continued' });
    else if (isRecovery && logged.state === 'waiting' && !isMissReason(logged.reason))
      this.#set(call, { state: 'unfinished' });
  }

  /**
   * Clears the logged reason `step-missed` (reruns do not reach a step of an earlier run) once that step has a known
   * outcome. The start of a recovery does not clear this reason, because recoveries keep running while it applies.
   */
  #reached(call: Subject, { step, outcome }: Event<'step'>): void {
    if (this.#calls.size === 0 || outcome === 'unknown') return;
    const logged = this.#calls.get(nameOf(call));
    if (logged?.state === 'waiting' && logged.reason === 'step-missed' && logged.step === step)
      this.#set(call, { state: 'unfinished' });
  }

  #failed(call: Subject, { attempt, ending, cause }: Event<'failed'>, isRecovery: boolean): void {
    if (ending !== 'lapsed') return this.#finished(call, `, and has failed: ${errorLine(cause)}`);
    if (!isLockError(cause)) return;
    const state = this.#calls.get(nameOf(call))?.state ?? 'continued';
    if (attempt > 1 && state === 'continued' && isRetryableBusyLock(cause))
      return this.#set(call, { state, busyAttempt: attempt });
    // Mark `IDEMPOTENCY_OUTCOME_UNKNOWN` as already logged. After a granted claim, only a call with steps fails with
    // this error, and `CALL_UNFINISHED` has been logged for that call.
    if (hasCode(cause, 'IDEMPOTENCY_OUTCOME_UNKNOWN') && cause.key === call.key) markLogged(cause);
    if (!hasCode(cause, 'IDEMPOTENCY_UNFINISHED')) return;
    markLogged(cause);
    if (state !== 'continued' || isRecovery) return;
    this.#set(call, { state: 'unfinished' });
    const values = { key: readableKey(call.key), error: errorLine(cause), command: this.#command(call) };
    inform('warn', 'CALL_PENDING', values);
  }

  #recoveryFailed(call: Subject, cause: unknown): void {
    const { key, label, method } = call;
    const why = `${errorLine(cause)}.`;
    if (method === undefined)
      return warn(
        'RECOVERY_FAILED',
        { key, label, why, command: shellCommand('calls', undefined, this.flags) },
        cause,
      );
    const logged = this.#calls.get(nameOf(call));
    if (logged?.state === 'waiting' || (logged?.state === 'unfinished' && logged.recoveryError === why))
      return;
    // A store outage fails every recovery, and is logged separately. So log at most one such failed recovery per
    // `OUTAGE_PAUSE_MS`, without its stack.
    const isOutage = hasCode(applicationError(cause), 'STORE_UNAVAILABLE');
    if (isOutage && this.clock.monotonicMs() - this.#outageAtMs < OUTAGE_PAUSE_MS) return;
    if (isOutage) this.#outageAtMs = this.clock.monotonicMs();
    this.#set(call, { state: 'unfinished', recoveryError: why });
    this.#watch(call);
    const values = { key: readableKey(key), label, why, command: this.#command(call) };
    warn('RECOVERY_FAILED', values, isOutage ? undefined : applicationError(cause));
  }

  #waits(call: Subject, { method, step, reason, cause }: Event<'unfinished'>): void {
    const logged = this.#calls.get(nameOf(call));
    const isKnown = logged?.state === 'waiting' && logged.reason === reason && logged.step === step;
    const isOfSweep = call.begunAtMs !== undefined;
    this.#set(call, { state: 'waiting', reason, step });
    this.#watch(call);
    // Log `no-recover` and `refused` only once, because each failed retry of a client emits them again. Other reasons
    // are emitted again only after an operator's change.
    if (isKnown && !isOfSweep && (reason === 'no-recover' || reason === 'refused')) return;
    // If a recovery sweep finds a call that was reported before, it logs a reminder instead of a first alert. A call
    // older than `REMINDER_MS` with a `lastError` counts as reported: its failed attempt has logged the first alert,
    // maybe on another replica.
    const isOld = this.clock.wallMs() - (call.begunAtMs ?? Infinity) >= REMINDER_MS;
    const isReminder = isOfSweep && (isKnown || (isOld && call.lastError !== undefined));
    const { status, why } = describeWait(reason);
    const error = isOfSweep ? call.lastError : applicationError(cause) !== undefined && errorLine(cause);
    const values = {
      key: readableKey(call.key),
      method,
      state: `${isReminder ? 'still ' : ''}${status}${step === undefined ? '' : ` at the step "${step}"`} (${reason})`,
      why: error ? `${why} Last error: ${error.replace(/\.$/, '')}.` : why,
      command: this.#command(call),
    };
    const warning = warningOf('CALL_UNFINISHED', values);
    raise(isReminder ? { ...warning, level: 'warn' } : warning);
  }

  #finished(call: Subject, outcome: string): void {
    if (this.#calls.size === 0 || !this.#calls.delete(nameOf(call))) return;
    const values = { key: readableKey(call.key), outcome, lookUp: lookUpOf({ id: '', ...call }, this.flags) };
    const log = (): void => inform('log', 'CALL_FINISHED', values);
    const watch = this.#watched.get(call.id ?? '');
    if (!watch) return log();
    // An operator may have ended the call from the command line, which publishes a change only after making it. So poll
    // for operator changes once more, or that change might never be logged.
    watch.untilMs = this.clock.monotonicMs();
    void this.#logRemoteChanges().then(log);
  }

  #set(call: Subject, logged: Logged): void {
    this.#calls.set(nameOf(call), logged);
    limit(this.#calls);
  }

  #command(call: Subject): string {
    return callCommand('show', { id: '', ...call }, this.flags);
  }

  /**
   * Starts polling the store, for `REMINDER_MS`, for a change that an operator makes to this call from another process.
   * Polling is needed because a change that ends the call leaves no journal entry from which a replica could log the
   * change.
   */
  #watch({ id, key, operation, caller, tenant }: Subject): void {
    if (id === undefined) return;
    const nowMs = this.clock.monotonicMs();
    const sinceMs = this.#watched.get(id)?.sinceMs ?? nowMs;
    const name = { id, key, operation, caller, tenant };
    this.#watched.set(id, { name, sinceMs, alarmAtMs: nowMs, untilMs: nowMs + REMINDER_MS });
    limit(this.#watched);
    this.#planLook();
  }

  #planLook(): void {
    if (this.#timer || this.#isStopped || this.#watched.size === 0) return;
    const look = async (): Promise<void> => {
      const nowMs = this.clock.monotonicMs();
      await this.#logRemoteChanges();
      for (const [id, { untilMs }] of this.#watched) if (untilMs < nowMs) this.#watched.delete(id);
      this.#timer = undefined;
      this.#planLook();
    };
    this.#timer = runOutside(() => this.clock.schedule(WATCH_PERIOD_MS, () => void look()));
    this.#timer.unref?.();
  }

  /**
   * Logs the changes that operators have made from other processes to the calls that this process has warned about.
   * Never rejects.
   */
  async #logRemoteChanges(): Promise<void> {
    const changes = await this.reports.readChanges();
    const nowMs = this.clock.monotonicMs();
    for (const { id: firstId, others, change, reason, agoMs, isLogged } of changes) {
      const otherIds = new Set(others);
      const alike = others ? [...this.#watched.keys()].filter((id) => otherIds.has(shortId(id))) : [];
      for (const id of [firstId, ...alike]) {
        const watch = this.#watched.get(id);
        if (!watch || nowMs - agoMs < watch.sinceMs) continue;
        if (nowMs - agoMs < watch.alarmAtMs) watch.sinceMs = watch.alarmAtMs;
        else this.#watched.delete(id);
        if (!isLogged) this.noteChange(watch.name, change, reason);
      }
    }
  }
}

/** The values of the log line `CALL_SETTLED`. Without a reason, the change comes from code. */
export function settledValues(
  name: CallName,
  change: string,
  reason: string | undefined,
  flags: CommandFlags,
): Readonly<Record<'key' | 'change' | 'reason' | 'lookUp', string>> {
  const key = readableKey(name.key || name.id);
  return { key, change, reason: reason ?? 'from code', lookUp: lookUpOf(name, flags) };
}

/** Names the route, caller and tenant, without which a key does not find its call. Empty if the call has none. */
function lookUpOf(name: CallName, flags: CommandFlags): string {
  const isFoundByKey = !name.key || !(name.operation ?? name.caller ?? name.tenant);
  return isFoundByKey ? '' : `Its state: ${callCommand('show', name, flags)}`;
}

type Event<Type> = Extract<IdempotencyHappening, { readonly type: Type }>;

function nameOf({ key, tenant, operation, caller }: Subject): string {
  return JSON.stringify([key, tenant, operation, caller]);
}

function limit(calls: Map<string, unknown>): void {
  if (calls.size > MAX_CALLS) calls.delete(calls.keys().next().value as string);
}
