// Stores the recent runs of a job in one note of the process registry, and logs its failures. `Job` calls it.
//
// The note is for display, and may have gaps: a write can fail, and 0.7 writes nothing. Only the tick's markers allow
// a run or raise an alert.

import {
  DEFAULT_STORE,
  hasCode,
  newOwnerId,
  notesOf,
  sha256,
  StoreUnavailableError,
  updateNote,
  warn,
  withinTime,
  type LeaseLostError,
} from '../../core/index.js';
import type { EndedRun, Tick, TickLog } from '../scheduling/index.js';
import type { LockService } from '../../locks/index.js';
import { errorLine } from '../../idempotency/index.js';
import { idempotencyOf } from '../../nest/index.js';

/** One run of a tick, as `ScheduledJobs.history()` returns it. */
export interface JobRun {
  readonly plannedAt: Date;
  readonly endedAt: Date;
  readonly durationMs: number;
  /** The `name` of the process. */
  readonly replica: string;
  /**
   * - `interrupted`: a shutdown, a crash or a lost lock has stopped the run. If it could not note its end, `endedAt` is
   *   its start, and `durationMs` is 0.
   * - `rejected`: a repeat has stopped at a `perTick` call whose record may have expired.
   * - `handled`: an operator has marked the tick as handled. Nothing ran.
   */
  readonly result: 'succeeded' | 'failed' | 'interrupted' | 'rejected' | 'handled';
  /** The start of the error's text. Null if there was no error, or if `idempotency.encryption` is set. */
  readonly error: string | null;
}

interface StoredRun extends Omit<JobRun, 'plannedAt' | 'endedAt'> {
  readonly id: string;
  readonly plannedMs: number;
  readonly endedMs: number;
  /** See {@link EndedRun}. Absent if that is not known. */
  readonly retentionMs?: number | null;
}

interface OpenTick {
  readonly plannedMs: number;
  /** When the tick's markers expire. */
  readonly untilMs: number;
  /** The run that has started, and has not noted its end. Release 0.8 would show it too early if it were in `runs`. */
  readonly started?: StoredRun | undefined;
}

interface StoredLog {
  /** Newest first. */
  readonly runs: readonly StoredRun[];
  /** The running, failed and missed ticks, newest first. */
  readonly open: readonly OpenTick[];
}

interface RunLogSettings {
  /** What a successful run is noted as. Default `succeeded`. */
  readonly success?: 'handled' | undefined;
  /** False if the scheduler logs the error of the job too. */
  readonly logsStack: boolean;
}

const MAX_RECENT_RUNS = 10;
const MAX_OPEN_TICKS = 120;
const MAX_WRITES = 10;
const MIN_RETENTION_MS = 30 * 86_400_000;
/** A run holds its tick while it writes the note, so it does not wait long. */
const WRITE_TIMEOUT_MS = 2_000;
const READ_TIMEOUT_MS = 5_000;
const MAX_HOLD_TEXT =
  'The run exceeded maxHoldMs and lost its lock. It may still be running, so check that before you repeat it. If the job needs that long, raise maxHoldMs';
const NO_END_TEXT = 'The run has left no result. Its replica has exited, or could not reach the store';
const REPEAT_ADVICE = 'Repeat it or mark it as handled, in the dashboard or with ScheduledJobs.';
const RERUN_ADVICE =
  'The tick was done before, and stays done. To try again, use "Run now" in the dashboard, or runNow(), before the next tick.';

export class RunLog implements TickLog {
  #started: StoredRun | undefined;
  #isStartStored = false;
  readonly #loggedErrors = new Set<unknown>();
  /** The note after this run's last change. */
  #text: string | null | undefined;

  /**
   * @param nameOf identifies the note. It is the same for all ticks of a job
   */
  constructor(
    private readonly locks: LockService,
    private readonly tick: Tick,
    private readonly nameOf: () => string,
    private readonly settings: RunLogSettings,
  ) {}

  /** @param findUnresolved gets the planned times of the ticks that may need action, and returns the ticks that do */
  async history<T extends { readonly plannedAt: Date }>(
    findUnresolved: (openMs: number[]) => Promise<T[]>,
  ): Promise<{ runs: JobRun[]; unresolvedTicks: T[] }> {
    const before = await this.#read();
    const unresolvedTicks = await findUnresolved(before.open.map(({ plannedMs }) => plannedMs));
    const unresolvedMs = new Set(unresolvedTicks.map(({ plannedAt }) => plannedAt.getTime()));
    // An unresolved tick has no holder, so its started run is over. It may have noted its end since the first read.
    const overIds = before.open.flatMap(({ plannedMs, started }) =>
      started && unresolvedMs.has(plannedMs) ? started.id : [],
    );
    const { runs, open } = overIds.length > 0 ? await this.#read() : before;
    const all = [...runs];
    for (const { started } of open) {
      if (!started || !overIds.includes(started.id)) continue;
      const index = all.findIndex(
        (run) => run.plannedMs === started.plannedMs || run.endedMs <= started.endedMs,
      );
      all.splice(index < 0 ? all.length : index, 0, started);
    }
    return { runs: all.map(jobRunOf), unresolvedTicks };
  }

  /**
   * The shortest `retentionMs` of the `perTick` calls in the job's latest run. Undefined if it made none, or if a run of
   * this tick may have left records, because those can prove that a repeat is safe.
   */
  async retentionWithoutRecords(): Promise<number | undefined> {
    const log = await this.#read();
    const runs = log.runs.filter(({ result }) => result !== 'handled');
    const own = runs.filter(
      ({ plannedMs, result }) => plannedMs === this.#plannedMs && result !== 'rejected',
    );
    if (this.#ownTick(log)?.started || own.some(({ retentionMs }) => retentionMs !== null)) return undefined;
    // This tick's own runs have stopped before their first call, so they do not show whether the job makes any.
    return runs.find((run) => !own.includes(run))?.retentionMs ?? undefined;
  }

  async addStart(): Promise<void> {
    if (this.#isStartStored) return;
    const started = (this.#started ??= this.#storedRun('interrupted', 0, NO_END_TEXT));
    this.#isStartStored = await this.#update((log) => {
      const earlier = this.#ownTick(log)?.started;
      if (earlier?.id === started.id) return undefined;
      const open = this.#openTicks(log, true, started);
      return { open, runs: earlier ? worthKeeping([earlier, ...log.runs], open) : log.runs };
    });
  }

  async removeStart(isTickOpen: boolean): Promise<void> {
    const id = this.#started?.id;
    if (id === undefined) return;
    this.#isStartStored = false;
    const isRemoved = await this.#update((log) =>
      this.#ownTick(log)?.started?.id === id ? { ...log, open: this.#openTicks(log, isTickOpen) } : undefined,
    );
    if (isRemoved) this.#started = undefined;
  }

  /** A killed replica logs nothing, so its successor does. A run that has noted its end has also logged it. */
  reportTakeover(): void {
    const { name, plannedAt } = this.tick;
    const earlier = parse(this.#text).runs.find(({ plannedMs }) => plannedMs === this.#plannedMs);
    const hasHistory = this.#text !== undefined;
    if (hasHistory && earlier?.error !== NO_END_TEXT) return;
    const reason = ` ${earlier?.replica ?? 'An earlier attempt'} has left no result, and this replica takes over.`;
    warn('RUN_INTERRUPTED', {
      job: name,
      plannedAt: plannedAt.toISOString(),
      reason,
      advice: 'If the tick stays unresolved, repeat it.',
    });
  }

  /** True if `RUN_FAILED` has reported this error. */
  hasLogged(error: unknown): boolean {
    return this.#loggedErrors.has(error);
  }

  async addRun({ result, durationMs, error, retentionMs, isRerun }: EndedRun): Promise<void> {
    const { locks, tick } = this;
    const isOverLimit = hasCode(error, 'LEASE_LOST') && (error as LeaseLostError).reason === 'max-hold';
    const text = isOverLimit ? MAX_HOLD_TEXT : errorLine(error);
    if (result === 'failed') {
      this.#loggedErrors.add(error);
      warn(
        'RUN_FAILED',
        {
          job: tick.name,
          plannedAt: tick.plannedAt.toISOString(),
          reason: text,
          advice: isRerun ? RERUN_ADVICE : REPEAT_ADVICE,
        },
        this.settings.logsStack ? error : undefined,
      );
    }
    const isSecret = !isOverLimit && idempotencyOf(locks)?.service.isEncrypted;
    const isSuccess = result === 'succeeded';
    const run = {
      ...this.#storedRun(
        isSuccess ? (this.settings.success ?? result) : result,
        durationMs,
        error === undefined || isSecret ? null : text,
      ),
      retentionMs,
    };
    const startId = this.#started?.id;
    await this.#update((log) => {
      if (log.runs.some(({ id }) => id === run.id)) return undefined;
      // A successor may have started meanwhile, and moved the start of this run into `runs`.
      const started = this.#ownTick(log)?.started;
      const open = this.#openTicks(log, !isSuccess, started?.id === startId ? undefined : started);
      return { open, runs: worthKeeping([run, ...log.runs.filter(({ id }) => id !== startId)], open) };
    });
  }

  async addMissed(): Promise<void> {
    await this.#update((log) =>
      this.#ownTick(log) ? undefined : { ...log, open: this.#openTicks(log, true) },
    );
  }

  async #read(): Promise<StoredLog> {
    const { board } = this.locks.runtime.storeNamed(this.tick.store);
    return parse(
      await withinTime(this.locks.clock, READ_TIMEOUT_MS, async () =>
        board?.readNote?.(this.#id, READ_TIMEOUT_MS),
      ).catch((error: unknown) => {
        if (hasCode(error, 'LOCK_KEY_INVALID', 'LOCK_CONFIG_INVALID')) return null; // no tenant, or no table
        const { name, store = DEFAULT_STORE } = this.tick;
        throw new StoreUnavailableError(`Could not read the runs of "${name}": ${String(error)}`, {
          store,
          cause: error,
        });
      }),
    );
  }

  #storedRun(result: JobRun['result'], durationMs: number, error: string | null): StoredRun {
    return {
      id: newOwnerId().slice(0, 8),
      plannedMs: this.#plannedMs,
      endedMs: this.locks.clock.wallMs(),
      durationMs: result === 'handled' ? 0 : Math.round(durationMs),
      replica: this.locks.name,
      result,
      error,
    };
  }

  get #plannedMs(): number {
    return this.tick.plannedAt.getTime();
  }

  get #id(): string {
    return sha256(this.locks.qualify(this.nameOf(), this.tick.tenant));
  }

  #ownTick({ open }: StoredLog): OpenTick | undefined {
    return open.find(({ plannedMs }) => plannedMs === this.#plannedMs);
  }

  #openTicks({ open }: StoredLog, includesOwn: boolean, started?: StoredRun): StoredLog['open'] {
    const { plannedAt, historyMs = 0 } = this.tick;
    const nowMs = this.locks.clock.wallMs();
    const own = { plannedMs: plannedAt.getTime(), untilMs: nowMs + historyMs, started };
    const others = open.filter(({ plannedMs, untilMs }) => plannedMs !== own.plannedMs && untilMs > nowMs);
    return includesOwn ? [own, ...others].slice(0, MAX_OPEN_TICKS) : others;
  }

  /**
   * Returns false if the store has failed. The result of a tick does not depend on the note.
   *
   * @param change returns undefined once the note contains the change
   */
  async #update(change: (log: StoredLog) => StoredLog | undefined): Promise<boolean> {
    const { locks, tick } = this;
    const keepForMs = MIN_RETENTION_MS + (tick.historyMs ?? 0);
    return withinTime(locks.clock, WRITE_TIMEOUT_MS, async () => {
      const notes = notesOf(locks.runtime.storeNamed(tick.store));
      if (!notes) return;
      const update = {
        id: this.#id,
        keepForMs,
        timeoutMs: WRITE_TIMEOUT_MS,
        maxWrites: MAX_WRITES,
        expected: this.#text,
      };
      this.#text = await updateNote(notes, update, (text) => {
        const changed = change(parse(text));
        return changed && JSON.stringify(changed);
      });
    }).then(
      () => true,
      () => false,
    );
  }
}

function jobRunOf({ plannedMs, endedMs, durationMs, replica, result, error }: StoredRun): JobRun {
  return { plannedAt: new Date(plannedMs), endedAt: new Date(endedMs), durationMs, replica, result, error };
}

/** The recent runs, the last success, and the last failure and interruption of each open tick. */
function worthKeeping(runs: readonly StoredRun[], open: StoredLog['open']): StoredRun[] {
  const unexplained = new Set(
    open.flatMap(({ plannedMs }) => [`failed ${plannedMs}`, `interrupted ${plannedMs}`]),
  );
  const lastSuccess = runs.find(({ result }) => result === 'succeeded');
  return runs.filter(
    (run, index) =>
      unexplained.delete(`${run.result} ${run.plannedMs}`) || run === lastSuccess || index < MAX_RECENT_RUNS,
  );
}

function parse(text: string | null | undefined): StoredLog {
  try {
    const { runs, open } = JSON.parse(text ?? '{}') as Partial<StoredLog>;
    if (Array.isArray(runs) && Array.isArray(open)) return { runs, open };
  } catch {
    // The next run replaces a damaged note.
  }
  return { runs: [], open: [] };
}
