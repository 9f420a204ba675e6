// Stores which jobs are paused, and which jobs there are, in notes of the process registry. `ScheduledJobs` and the
// command line call it. See docs/adr/0051-pausing-a-job.md.

import {
  DEFAULT_STORE,
  hasCode,
  isLockError,
  LockConfigInvalidError,
  type LockLocation,
  type Notes,
  notesOf,
  sha256,
  StoreUnavailableError,
  updateNote,
  warn,
  warnOnce,
  withinTime,
} from '../../core/index.js';
import type { LockService } from '../../locks/index.js';
import type { Pause, TickPauses } from './tick.js';

export interface KnownJob {
  readonly name: string;
  /** True for a job of `oncePerTick()`. Its name may also be the key of a decorated job. */
  readonly isDynamic: boolean;
}

const DAY_MS = 86_400_000;
const KEEP_MS = 3_650 * DAY_MS;
const TIMEOUT_MS = 5_000;
const MAX_WRITES = 200;
const MAX_REASON_LENGTH = 200;
const MAX_KNOWN_JOBS = 1_000;

/** The pauses of one job. They belong to its name and not to its schedule, so they outlast a new schedule. */
export class JobPauses implements TickPauses {
  readonly #note: ListNote<Pause>;

  /** @param names a pause under any of them counts, because the listed name depends on the other jobs of a process */
  constructor(
    private readonly locks: LockService,
    private readonly place: LockLocation,
    private readonly names: readonly string[],
    isDynamic: boolean,
  ) {
    // Each tick reads the note, and there may be thousands of dynamic jobs. So each of those has its own.
    this.#note = new ListNote(locks, place, isDynamic ? `paused job ${names[0]}` : 'paused jobs');
  }

  async current(): Promise<Pause | undefined> {
    return (await this.#note.read()).find((pause) => this.#isCurrent(pause));
  }

  async at(plannedAt: Date): Promise<Pause | undefined> {
    return (await this.#note.read()).find((pause) => this.#covers(pause, plannedAt));
  }

  async skipping(plannedAt: Date): Promise<Pause | undefined> {
    return (await this.#note.read()).find(
      (pause) => this.#isCurrent(pause) || this.#covers(pause, plannedAt),
    );
  }

  reportSkip({ name, sinceMs, reason }: Pause, plannedAt: Date): void {
    const reported = this.locks.runtime.parts.get('reported pauses', () => new Map<string, number>());
    const id = JSON.stringify([this.names, this.place.store, this.place.tenant]);
    if (reported.get(id) === sinceMs) return;
    reported.set(id, sinceMs);
    warn('RUN_PAUSED', { job: name, plannedAt: plannedAt.toISOString(), reason });
  }

  /** Returns false if the job was already paused. That pause keeps its time and reason. */
  async pause(name: string, reason: string): Promise<boolean> {
    if (typeof reason !== 'string' || reason.length > MAX_REASON_LENGTH)
      throw new LockConfigInvalidError(
        `The reason must be a string of at most ${MAX_REASON_LENGTH} characters. Nothing was paused.`,
      );
    const sinceMs = this.locks.clock.wallMs();
    return this.#note.update((pauses) => {
      if (pauses.some((pause) => this.#isCurrent(pause))) return undefined;
      const others = pauses.filter(
        (pause) => pause.name !== name && (pause.untilMs ?? Infinity) > sinceMs - DAY_MS,
      );
      return [...others, { name, sinceMs, reason }];
    });
  }

  /** Returns false if the job was not paused. */
  resume(): Promise<boolean> {
    const untilMs = this.locks.clock.wallMs();
    return this.#note.update((pauses) => {
      if (!pauses.some((pause) => this.#isCurrent(pause))) return undefined;
      return pauses.map((pause) => (this.#isCurrent(pause) ? { ...pause, untilMs } : pause));
    });
  }

  #isCurrent({ name, untilMs }: Pause): boolean {
    return this.names.includes(name) && untilMs === undefined;
  }

  #covers({ name, sinceMs, untilMs = Infinity }: Pause, plannedAt: Date): boolean {
    return this.names.includes(name) && sinceMs <= plannedAt.getTime() && plannedAt.getTime() < untilMs;
  }
}

/** The jobs that replicas have announced. Without them, the command line would pause a misspelt name. */
export class KnownJobs {
  readonly #note: ListNote<KnownJob>;

  constructor(locks: LockService, place: LockLocation) {
    this.#note = new ListNote(locks, place, 'known jobs');
  }

  /** @throws {LockConfigInvalidError} the store cannot keep a pause */
  list(): Promise<KnownJob[]> {
    return this.#note.require();
  }

  async announce(jobs: readonly KnownJob[]): Promise<void> {
    const idOf = ({ name, isDynamic }: KnownJob): string => `${isDynamic} ${name}`;
    const own = new Map(jobs.slice(0, MAX_KNOWN_JOBS).map((job) => [idOf(job), job]));
    await this.#note.update((known) => {
      const others = known.filter((job) => !own.has(idOf(job)));
      if (known.length - others.length === own.size) return undefined;
      return [...own.values(), ...others].slice(0, MAX_KNOWN_JOBS);
    });
  }
}

/** A list in a note. Each namespace has its own, and so has each tenant that the options of a job name. */
class ListNote<Entry> {
  constructor(
    private readonly locks: LockService,
    private readonly place: LockLocation,
    private readonly title: string,
  ) {}

  /** Empty if the store has no notes, lacks their table, or denies them to this user. A retry would not help. */
  read(): Promise<Entry[]> {
    return this.require().catch((error: unknown) => {
      if (!hasCode(error, 'LOCK_CONFIG_INVALID')) throw error;
      if (this.#notes) warnOnce('JOB_PAUSES_UNREADABLE', { advice: (error as Error).message });
      return [];
    });
  }

  require(): Promise<Entry[]> {
    return this.#send(async (notes, id) => parse<Entry>(await notes.readNote(id, TIMEOUT_MS)));
  }

  /**
   * Returns false if the list needed no change.
   *
   * @throws {StoreUnavailableError} its outcome is `unknown` if a write was sent
   */
  async update(change: (entries: Entry[]) => Entry[] | undefined): Promise<boolean> {
    let isWriteSent = false;
    let hasFailed = false;
    const changeText = (text: string | null): string | undefined => {
      // A driver may deliver a read long after the timeout. The caller has its error by then, so nothing is written.
      const changed = hasFailed ? undefined : change(parse<Entry>(text));
      isWriteSent ||= changed !== undefined;
      return changed && JSON.stringify(changed);
    };
    await this.#send((notes, id) =>
      updateNote(notes, { id, keepForMs: KEEP_MS, timeoutMs: TIMEOUT_MS, maxWrites: MAX_WRITES }, changeText),
    ).catch((error: unknown) => {
      hasFailed = true;
      if (!isWriteSent || !hasCode(error, 'STORE_UNAVAILABLE')) throw error;
      const { store, cause = error } = error as StoreUnavailableError;
      throw new StoreUnavailableError(
        `The store has not confirmed the change: ${String(cause)}. It may still take effect, even after a later pause or resume. ` +
          'Once the store is back, check the job in the dashboard or with list().',
        { store, cause, outcome: 'unknown' },
      );
    });
    return isWriteSent;
  }

  get #notes(): Notes | undefined {
    const { board, pauseRegistry } = this.locks.runtime.storeNamed(this.place.store);
    return notesOf({ board: board ?? pauseRegistry });
  }

  async #send<T>(command: (notes: Notes, id: string) => Promise<T>): Promise<T> {
    const { locks } = this;
    const { store = DEFAULT_STORE, tenant } = this.place;
    const notes = this.#notes;
    if (!notes)
      throw new LockConfigInvalidError(
        `The ${locks.runtime.storeNamed(this.place.store).kind} store cannot keep a pause, so the job goes on. Disable it in your code, or move it to a Redis, SQL or MongoDB store.`,
      );
    const { namespace } = locks.runtime.inspector.flagsOf(store);
    const id = sha256(JSON.stringify([this.title, namespace ?? '', String(tenant ?? '')]));
    return withinTime(locks.clock, TIMEOUT_MS, () => command(notes, id)).catch((cause: unknown) => {
      if (isLockError(cause)) throw cause;
      throw new StoreUnavailableError(
        `It is unknown which jobs are paused. Try again when the store is back: ${String(cause)}`,
        {
          store,
          cause,
        },
      );
    });
  }
}

function parse<Entry>(text: string | null): Entry[] {
  try {
    const entries: unknown = JSON.parse(text ?? '[]');
    if (Array.isArray(entries)) return entries.filter(Boolean) as Entry[];
  } catch {
    // A damaged note must not stop all jobs. The next change replaces it.
  }
  return [];
}
