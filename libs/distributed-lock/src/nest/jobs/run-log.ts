// Stores the recent runs of a job in one note of the process registry, and logs its failures. `Job` calls it.
//
// The note is for display, and may have gaps: a crashed replica, or one of 0.7, writes nothing. Only the tick's markers
// decide what runs and what alerts.

import { randomUUID } from 'node:crypto';

import {
  DEFAULT_STORE,
  hasCode,
  sha256,
  StoreUnavailableError,
  warn,
  withinTime,
  type LeaseLostError,
  type LockService,
  type Tick,
} from '../../core/index.js';
import { errorLine } from '../../idempotency/index.js';
import { idempotencyOf } from '../methods/app-services.js';

/** One run of a tick, as `ScheduledJobs.history()` returns it. */
export interface JobRun {
  readonly plannedAt: Date;
  readonly endedAt: Date;
  readonly durationMs: number;
  /** The `name` of the process. */
  readonly replica: string;
  /**
   * - `interrupted`: a shutdown or a lost lock has stopped the run.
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
}

interface StoredLog {
  /** Newest first. */
  readonly runs: readonly StoredRun[];
  /** The failed and missed ticks, newest first. Each has the time at which its markers expire. */
  readonly open: readonly { readonly plannedMs: number; readonly untilMs: number }[];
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

export class RunLog {
  /** @param name identifies the note. It is the same for all ticks of a job */
  constructor(
    private readonly locks: LockService,
    private readonly tick: Tick,
    private readonly name: string,
  ) {}

  /** The runs of the tick's job, and the planned times of the ticks that may need action. */
  async read(): Promise<{ runs: JobRun[]; openMs: number[] }> {
    const { board } = this.locks.storeNamed(this.tick.store);
    const { runs, open } = parse(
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
    return {
      runs: runs.map(({ plannedMs, endedMs, durationMs, replica, result, error }) => ({
        plannedAt: new Date(plannedMs),
        endedAt: new Date(endedMs),
        durationMs,
        replica,
        result,
        error,
      })),
      openMs: open.map(({ plannedMs }) => plannedMs),
    };
  }

  /** Never rejects. */
  addRun({
    result,
    durationMs,
    error,
  }: Pick<JobRun, 'result' | 'durationMs'> & { readonly error?: unknown }): Promise<void> {
    const { locks, tick } = this;
    const isOverLimit = hasCode(error, 'LEASE_LOST') && (error as LeaseLostError).reason === 'max-hold';
    const text = isOverLimit ? MAX_HOLD_TEXT : errorLine(error);
    if (result === 'failed')
      warn('RUN_FAILED', { job: tick.name, plannedAt: tick.plannedAt.toISOString(), reason: text });
    const isSecret = !isOverLimit && idempotencyOf(locks)?.service.isEncrypted;
    const run: StoredRun = {
      id: randomUUID().slice(0, 8),
      plannedMs: tick.plannedAt.getTime(),
      endedMs: locks.clock.wallMs(),
      durationMs: Math.round(durationMs),
      replica: locks.name,
      result,
      error: error === undefined || isSecret ? null : text,
    };
    return this.#update((log) => {
      if (log.runs.some(({ id }) => id === run.id)) return undefined;
      const open = this.#openTicks(log, result !== 'succeeded' && result !== 'handled');
      return { open, runs: worthKeeping([run, ...log.runs], open) };
    });
  }

  /** Never rejects. */
  addMissed(): Promise<void> {
    const ownMs = this.tick.plannedAt.getTime();
    return this.#update((log) =>
      log.open.some(({ plannedMs }) => plannedMs === ownMs)
        ? undefined
        : { ...log, open: this.#openTicks(log, true) },
    );
  }

  get #id(): string {
    return sha256(this.locks.qualify(this.name, this.tick.tenant));
  }

  #openTicks({ open }: StoredLog, includesOwn: boolean): StoredLog['open'] {
    const { plannedAt, historyMs = 0 } = this.tick;
    const nowMs = this.locks.clock.wallMs();
    const own = { plannedMs: plannedAt.getTime(), untilMs: nowMs + historyMs };
    const others = open.filter(({ plannedMs, untilMs }) => plannedMs !== own.plannedMs && untilMs > nowMs);
    return includesOwn ? [own, ...others].slice(0, MAX_OPEN_TICKS) : others;
  }

  /** @param change returns undefined once the note contains the change */
  async #update(change: (log: StoredLog) => StoredLog | undefined): Promise<void> {
    const { locks, tick } = this;
    const keepForMs = MIN_RETENTION_MS + (tick.historyMs ?? 0);
    await withinTime(locks.clock, WRITE_TIMEOUT_MS, async () => {
      const { board } = locks.storeNamed(tick.store);
      if (!board?.readNote || !board.swapNote) return;
      const id = this.#id;
      for (let writes = 0; writes < MAX_WRITES; writes += 1) {
        const before = await board.readNote(id, WRITE_TIMEOUT_MS);
        const after = change(parse(before));
        if (!after) return;
        await board.swapNote({ id, text: JSON.stringify(after), keepForMs }, before, WRITE_TIMEOUT_MS);
      }
    }).catch(() => undefined); // The result of a tick does not depend on the note.
  }
}

/** The recent runs, the last success, and the last failure of each open tick. */
function worthKeeping(runs: readonly StoredRun[], open: StoredLog['open']): StoredRun[] {
  const unexplained = new Set(open.map(({ plannedMs }) => plannedMs));
  const lastSuccess = runs.find(({ result }) => result === 'succeeded');
  return runs.filter(
    (run, index) =>
      (run.result === 'failed' && unexplained.delete(run.plannedMs)) ||
      run === lastSuccess ||
      index < MAX_RECENT_RUNS,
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
