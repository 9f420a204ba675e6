// The journal entries of one application: encodes, encrypts and sends them. `IdempotencyService` has one `Journals`.

import {
  LockConfigInvalidError,
  rootCauseMessage,
  runOutside,
  sha256,
  warnOnce,
  withinTime,
  type Clock,
} from '../../core/index.js';
import { asciiJson } from '../serialization/ascii-json.js';
import type { ResultEncryption } from '../serialization/encryption.js';
import type { IdempotencyStore } from '../store/idempotency-store.js';
import type {
  JournalEntry,
  JournalPage,
  JournalPosition,
  JournalStore,
  JournalWrite,
} from '../store/journal-store.js';
import { WriteLimits } from '../store/write-limits.js';
import { ResultShapes } from './result-shapes.js';
import { closed, hasEffect, type SavedCall, type SavedJournal } from './saved-call.js';

/** The timeout of journal requests that no call waits for, such as those of a sweep. */
export const BACKGROUND_TIMEOUT_MS = 5_000;

/** The first character of a stored journal entry's body says whether the body is plain text or encrypted. */
const PLAIN = 'p';
const ENCRYPTED = 'e';
/**
 * The prefix of a body whose call has `caughtErrors`. Releases up to 0.6 would ignore that field, and rerun a
 * transaction although the method has undone its steps. Those releases reject a body with an unknown first character,
 * so this prefix makes them leave the call to a newer replica.
 */
const HAS_CAUGHT_ERRORS = 'c';
const SPACE_LENGTH = 22;

type Request<T> = (journal: JournalStore, space: string, timeoutMs: number) => Promise<T>;

interface JournalsOptions {
  readonly store: IdempotencyStore;
  readonly namespace?: string | undefined;
  readonly encryption?: ResultEncryption | undefined;
}

interface JournalHooks {
  /** Called before the journal is prepared for its first use. If this hook throws, the journal is not opened. */
  beforeOpen(): void;
  /** Called once, when the application has begun to use steps. */
  onOpen(): void;
  onUnlogged(call: SavedCall): void;
}

export class Journals {
  readonly resultShapes = new ResultShapes();
  readonly #space: string;
  readonly #limits: WriteLimits;
  #opening: Promise<void> | undefined;
  #isOpen = false;

  constructor(
    private readonly options: JournalsOptions,
    private readonly clock: Clock,
    private readonly hooks?: JournalHooks,
  ) {
    this.#space = sha256(options.namespace ?? '').slice(0, SPACE_LENGTH);
    this.#limits = new WriteLimits(clock, options.store);
  }

  get isOpen(): boolean {
    return this.#isOpen;
  }

  /**
   * Prepares the journal for its first use. Returns undefined if it is already open.
   *
   * @throws {LockConfigInvalidError} the store has no journal, or its table is missing
   */
  open(): Promise<void> | undefined {
    if (this.#isOpen) return undefined;
    return (this.#opening ??= runOutside(async () => {
      this.hooks?.beforeOpen();
      await this.#journal.open();
      this.#isOpen = true;
      this.hooks?.onOpen();
    }).finally(() => (this.#opening = undefined)));
  }

  /**
   * Logs the changes that an operator has made to the call on the command line. Call it before continuing the changed
   * call.
   */
  logChanges(call: SavedCall): void {
    if (call.unlogged) this.hooks?.onUnlogged(call);
  }

  /**
   * Reads one journal entry. It skips `open()`, which fails if the journal's table is missing, so that an application
   * without steps needs no such table.
   */
  async get(id: string, timeoutMs = BACKGROUND_TIMEOUT_MS): Promise<JournalEntry | null> {
    const { journal } = this.options.store;
    if (!journal) return null;
    return withinTime(this.clock, timeoutMs, () => journal.get(this.#space, id, timeoutMs));
  }

  /** Reads one page of the entries of unfinished calls. It skips `open()`, so the journal's table need not exist. */
  async list(cursor: string, limit: number): Promise<JournalPage> {
    const { journal } = this.options.store;
    if (!journal) return { entries: [], next: '' };
    return withinTime(this.clock, BACKGROUND_TIMEOUT_MS, () =>
      journal.list(this.#space, cursor, limit, BACKGROUND_TIMEOUT_MS),
    );
  }

  /**
   * Counts the unfinished calls that are at least `minAgeMs` old. It skips `open()`, so the journal's table need not
   * exist.
   */
  async count(minAgeMs: number): Promise<number> {
    const { journal } = this.options.store;
    if (!journal) return 0;
    return withinTime(this.clock, BACKGROUND_TIMEOUT_MS, () =>
      journal.count(this.#space, minAgeMs, BACKGROUND_TIMEOUT_MS),
    );
  }

  /**
   * Returns the store's current time, in milliseconds since 1970. Falls back to this process's clock if the store
   * cannot report its time.
   */
  now(timeoutMs = BACKGROUND_TIMEOUT_MS): Promise<number> {
    return this.send(
      (journal, space) => journal.now?.(space, timeoutMs) ?? Promise.resolve(this.clock.wallMs()),
      timeoutMs,
    );
  }

  /**
   * Sends one request to the store's journal. It queues for as long as the store responds to others, and its timeout
   * starts when it is sent. On first use, it prepares the journal with `open()`.
   */
  async send<T>(
    request: Request<T>,
    timeoutMs = BACKGROUND_TIMEOUT_MS,
    limit = this.#limits.unbatched,
  ): Promise<T> {
    if (!this.#isOpen) await this.open();
    return limit.run(timeoutMs, () => request(this.#journal, this.#space, timeoutMs));
  }

  /** Resolves with the entry that the store has after the write. */
  put(write: JournalWrite, timeoutMs = BACKGROUND_TIMEOUT_MS): Promise<JournalEntry> {
    return this.send(
      (journal, space) => journal.put(space, write, timeoutMs),
      timeoutMs,
      this.#limits.of(write),
    );
  }

  /**
   * Marks the entry of an ended call as finished. Returns false if the entry stays unfinished, because a newer attempt
   * owns it.
   */
  async close({ id, fence, version }: JournalPosition, saved: SavedJournal, forMs: number): Promise<boolean> {
    const body = await this.encode(id, closed(saved));
    const write = { id, fence, version: version + 1, isOpen: false, body, forMs };
    return !(await this.put(write)).isOpen;
  }

  /**
   * Serializes and encrypts an entry. The entry of an ended call has only step names and refusal counts. It is left
   * unencrypted, so that it stays readable after a key rotation.
   */
  async encode(id: string, saved: SavedJournal): Promise<string> {
    const { encryption } = this.options;
    const text = JSON.stringify(saved);
    const hasData = saved.call !== undefined || saved.steps.some(([, step]) => hasEffect(step));
    const body =
      encryption && hasData ? ENCRYPTED + (await encryption.encrypt(text, id)) : PLAIN + asciiJson(text);
    return saved.call?.caughtErrors ? HAS_CAUGHT_ERRORS + body : body;
  }

  /** @throws {LockConfigInvalidError} this process cannot read the entry */
  async decode({ id, isOpen, body: stored }: JournalEntry): Promise<SavedJournal> {
    const body = stored.startsWith(HAS_CAUGHT_ERRORS) ? stored.slice(1) : stored;
    if (body.startsWith(PLAIN)) return JSON.parse(body.slice(1)) as SavedJournal;
    if (!body.startsWith(ENCRYPTED))
      throw new LockConfigInvalidError('A newer version has written the steps of this call.');
    const decrypted = await this.#decrypt(body.slice(1), id);
    if (typeof decrypted === 'string') return JSON.parse(decrypted) as SavedJournal;
    if (isOpen) throw decrypted;
    // The call has ended, but its entry cannot be decrypted: release 0.5 encrypted the entries of ended calls too.
    // Treat the entry as expired. This loses each step's count of refusals, from which its next idempotency key is
    // derived.
    warnOnce('REFUSAL_COUNT_UNREADABLE');
    return { steps: [] };
  }

  /**
   * Decrypts an entry's body. Returns an error, instead of throwing it, if the decryption key is missing. Rejects if
   * even a test text cannot be encrypted and decrypted, as when the key service is down.
   */
  async #decrypt(text: string, id: string): Promise<string | LockConfigInvalidError> {
    const { encryption } = this.options;
    if (!encryption)
      return new LockConfigInvalidError(
        'The steps of this call are encrypted, and no encryption is configured here.',
      );
    try {
      return await encryption.decrypt(text, id);
    } catch {
      await encryption.decrypt(await encryption.encrypt('{}', id), id);
    }
    try {
      return await encryption.decrypt(text, id);
    } catch (cause) {
      return new LockConfigInvalidError(
        `The steps of this call cannot be decrypted: ${rootCauseMessage(cause)}. Keep an old key until its calls have finished.`,
        { cause },
      );
    }
  }

  get #journal(): JournalStore {
    const { journal, kind } = this.options.store;
    if (journal) return journal;
    throw new LockConfigInvalidError(
      `Steps need an idempotency store with a journal, and "${kind}" has none. Implement IdempotencyStore.journal, or use ` +
        'Redis or a SQL database.',
    );
  }
}
