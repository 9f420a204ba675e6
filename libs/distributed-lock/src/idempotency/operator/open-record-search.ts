// Finds the records that may belong to stopped calls, and says if some may be missing. `StoppedCalls` calls it.
//
// Redis has an index of them, which a rare scan completes. Any other store is scanned for each list. A list that is polled
// reuses a scan for so long that the scans cannot load the store.

import {
  describeDuration,
  hasCode,
  LockConfigInvalidError,
  rootCauseMessage,
  runOutside,
  withinTime,
  type Clock,
  type TaskFailures,
} from '../../core/index.js';
import { BACKGROUND_TIMEOUT_MS } from '../journal/journals.js';
import { UNUSED_RECORD_ID, type IdempotencyStore, type OpenIndex } from '../store/idempotency-store.js';

/** Why a list may lack stopped calls, although the store responds. */
export interface Gap {
  /** Whole sentences, for an operator. */
  readonly message: string;
  /** What a caller gets who needs a complete list. */
  readonly error?: Error;
}

export const STILL_SEARCHING: Gap = {
  message: 'Stopped calls may be missing, because the search for them is still running.',
};

/** The timeout of each request of a scan. It is long, because one request may read a whole table. */
export const SCAN_TIMEOUT_MS = 60_000;
/** A polled list reuses a scan for this many times its duration. */
const SCAN_REUSE = 50;
const MIN_REUSE_MS = 5_000;
/** How long a polled list waits for a scan. The metrics give up after a second. */
const PATIENCE_MS = 500;
/** A polled list that is older than this says so. */
export const OUTDATED_MS = 30_000;

interface Dependencies {
  readonly store: IdempotencyStore;
  readonly clock: Clock;
  readonly failures: TaskFailures;
  readonly onFound: (ids: readonly string[]) => void;
}

interface EndedScan {
  readonly endedAtMs: number;
  readonly tookMs: number;
  /** The shorter duration of this scan and the one before. One slow scan may be due to a stall of this process. */
  readonly usualMs: number;
  /** A failure is reused like a result. Otherwise a page that polls would repeat a scan that times out without a pause. */
  readonly gap: Gap | undefined;
}

export class OpenRecordSearch {
  /**
   * When the index was last completed by a scan, as an ISO date. Nobody can tell whether it lacks a call that has stopped since.
   * Undefined without an index, and before its first scan has ended.
   */
  scannedAt: string | undefined;
  /** `patience` waits for `end` for at most {@link PATIENCE_MS}. Both reject only in an outage. */
  #running: { readonly end: Promise<void>; readonly patience: Promise<void> } | undefined;
  #last: EndedScan | undefined;
  #isClosed = false;

  constructor(private readonly dependencies: Dependencies) {}

  /**
   * Passes the records to `onFound`. Rejects if the store does not respond.
   *
   * @param isPolled true for a caller that asks again soon, and so does not wait for a slow scan
   */
  run(isPolled: boolean): Promise<Gap | undefined> {
    const { openIndex } = this.dependencies.store;
    return openIndex ? this.#readIndex(openIndex, isPolled) : this.#readScan(isPolled);
  }

  get isScanning(): boolean {
    return this.#running !== undefined;
  }

  /** Rejects if the store does not respond. That tells an outage from a slow or failed search. */
  async probe(): Promise<void> {
    await this.#send((timeoutMs) => this.dependencies.store.read(UNUSED_RECORD_ID, timeoutMs));
  }

  close(): void {
    this.#isClosed = true;
  }

  async #readIndex(index: OpenIndex, isPolled: boolean): Promise<Gap | undefined> {
    const earlier = this.#last;
    const takeTurn = (): ReturnType<OpenIndex['takeScanTurn']> =>
      this.#send((timeoutMs) => index.takeScanTurn(timeoutMs));
    const turn = await takeTurn();
    const { isDue, hasScanned } = turn;
    if (isDue || (!hasScanned && !isPolled)) this.#startScan();
    if (isDue || !hasScanned) await this.#running?.[isPolled ? 'patience' : 'end'];
    const { scannedAtMs } = this.#last === earlier || this.#last?.gap ? turn : await takeTurn();
    this.dependencies.onFound(await this.#send((timeoutMs) => index.ids(timeoutMs)));
    this.scannedAt = scannedAtMs === undefined ? undefined : new Date(scannedAtMs).toISOString();
    if (hasScanned) return undefined;
    return this.#last?.gap ?? (this.#last === earlier ? STILL_SEARCHING : undefined);
  }

  async #readScan(isPolled: boolean): Promise<Gap | undefined> {
    const { clock } = this.dependencies;
    // A scan that has begun earlier may have passed a record that was written since.
    if (!isPolled) await this.#running?.end;
    const reuseMs = this.#last ? Math.max(this.#last.usualMs * SCAN_REUSE, MIN_REUSE_MS) : 0;
    if (!isPolled || clock.monotonicMs() >= (this.#last?.endedAtMs ?? 0) + reuseMs) this.#startScan();
    await this.#running?.[isPolled ? 'patience' : 'end'];
    return this.#last
      ? (this.#last.gap ?? gapOfAge(clock.monotonicMs() - this.#last.endedAtMs))
      : STILL_SEARCHING;
  }

  #startScan(): void {
    if (this.#running) return;
    const end = runOutside(() => this.#scan()).finally(() => (this.#running = undefined));
    const patience = withinTime(this.dependencies.clock, PATIENCE_MS, () => end).catch(() => this.probe());
    patience.catch(() => undefined); // A caller that waits for the end does not read it.
    this.#running = { end, patience };
  }

  /** Rejects only in an outage, which is not reused. */
  async #scan(): Promise<void> {
    const { store, clock, failures, onFound } = this.dependencies;
    const startedAtMs = clock.monotonicMs();
    let gap: Gap | undefined;
    try {
      for await (const ids of (store.openIndex ?? store).scan?.(SCAN_TIMEOUT_MS) ?? []) {
        if (this.#isClosed) return;
        onFound(ids);
      }
    } catch (cause) {
      await this.probe();
      failures.noteFailure(cause);
      gap = gapOfFailure(cause, store);
    }
    const endedAtMs = clock.monotonicMs();
    const tookMs = endedAtMs - startedAtMs;
    const usualMs = gap ? tookMs : Math.min(tookMs, this.#last?.tookMs ?? tookMs);
    this.#last = { endedAtMs, tookMs, usualMs, gap };
  }

  #send<T>(command: (timeoutMs: number) => Promise<T>): Promise<T> {
    return withinTime(this.dependencies.clock, BACKGROUND_TIMEOUT_MS, () => command(BACKGROUND_TIMEOUT_MS));
  }
}

/** Undefined if a list of this age counts as current. */
export function gapOfAge(ageMs: number): Gap | undefined {
  if (ageMs <= OUTDATED_MS) return undefined;
  return {
    message: `Calls that have stopped in the last ${describeDuration(ageMs)} may be missing, because a search of this store is slow.`,
  };
}

function gapOfFailure(cause: unknown, { openIndex }: IdempotencyStore): Gap {
  const reason = rootCauseMessage(cause).replace(/\.$/, '');
  const message = `Stopped calls may be missing, because the search for them has failed: ${reason}.`;
  // The permission to scan Redis is optional. The index has all but a few calls without it.
  if (openIndex && hasCode(cause, 'LOCK_CONFIG_INVALID')) return { message };
  const advice =
    'The store responds, so try again. If that fails too, give its user the time to read all records.';
  return { message, error: new LockConfigInvalidError(`${message} ${advice}`, { cause }) };
}
