// The part of an idempotency store that keeps journals, and a reference model of its write.

/**
 * Keeps one journal entry per call with steps. An entry is open while one of its steps has had an effect, or may have.
 *
 * `space` separates applications that share a store: 22 characters of base64url. The conformance suite tests each rule:
 *
 * 1. Every call is atomic and uses only the store's clock.
 * 2. An open entry never expires. An expired entry is absent to every call, even if it is still stored.
 * 3. If a call rejects, its outcome is unknown. A response after `timeoutMs` is ignored.
 */
export interface JournalStore {
  /**
   * Called before the first call of any other method except `get`, `list` and `count`. It checks or creates the table.
   *
   * @throws {LockConfigInvalidError} the table is missing; the message has the fix
   */
  open(): Promise<void>;
  /** Null if there is no entry. Also null if there is no table, as in a program without steps. */
  get(space: string, id: string, timeoutMs: number): Promise<JournalEntry | null>;
  /**
   * Takes one of these steps atomically, and returns the resulting entry:
   *
   * - There is no entry, or it has the same `fence` and a lower `version`: stores `write`. Only then does `forMs` apply.
   * - The entry has a lower `fence`: sets its `fence` to that of `write`, and its `version` to 0. The rest stays.
   * - Otherwise: changes nothing.
   */
  put(space: string, write: JournalWrite, timeoutMs: number): Promise<JournalEntry>;
  /**
   * Returns up to `limit` open entries that are due, the earliest first, and makes them due again after `postponeMs`.
   * So replicas that sweep at the same time get different entries. With nothing due, it is one request that writes nothing.
   */
  takeDue(space: string, limit: number, postponeMs: number, timeoutMs: number): Promise<JournalEntry[]>;
  /** Makes an open entry due after `dueInMs`, if it still has this fence and version. */
  postpone(space: string, position: JournalPosition, dueInMs: number, timeoutMs: number): Promise<void>;
  /**
   * Up to `limit` open entries, the oldest first. The first cursor is empty, and so is `next` of the last page.
   * An entry that stays open is on exactly one page. Without a table, the page is empty.
   */
  list(space: string, cursor: string, limit: number, timeoutMs: number): Promise<JournalPage>;
  /** Counts the entries that have been open for at least `minAgeMs`. 0 without a table. */
  count(space: string, minAgeMs: number, timeoutMs: number): Promise<number>;
  /**
   * The store's time, in milliseconds since 1970. It decides `inFlightMs`. Without this method, each replica's own clock
   * does, and one that is ahead can send a request again too early.
   */
  now?(space: string, timeoutMs: number): Promise<number>;
  /** @internal For `doctor`: whether an application has recently opened this journal on Redis. */
  wasOpened?(timeoutMs: number): Promise<boolean>;
}

/** Orders the writes of one entry. */
export interface JournalPosition {
  /** The id of the call's record. */
  readonly id: string;
  /** The record's fence in the attempt that may write. */
  readonly fence: number;
  /** Counts the writes of that attempt, so that a late one changes nothing. */
  readonly version: number;
}

/** What a store keeps of one call's steps. */
export interface JournalEntry extends JournalPosition {
  readonly isOpen: boolean;
  /** Text without NUL characters, of at most 4 MB. */
  readonly body: string;
}

/** A new state of an entry. */
export interface JournalWrite extends JournalEntry {
  /** An open entry is due after this time. A closed one expires after it, and with 0 at once. */
  readonly forMs: number;
}

/** One page of open entries. */
export interface JournalPage {
  /** `ageMs` is the time since the entry last changed from absent or closed to open. */
  readonly entries: readonly (JournalEntry & { readonly ageMs: number })[];
  readonly next: string;
}

/**
 * Returns the entry after `write`: `write` itself if it applies, and `stored` itself if it is rejected.
 *
 * The first write of a newer attempt only takes the entry over. So nobody overwrites steps that it has not seen.
 */
export function entryAfter(stored: JournalEntry | null, write: JournalEntry): JournalEntry {
  if (!stored || (stored.fence === write.fence && stored.version < write.version)) return write;
  return stored.fence < write.fence ? { ...stored, fence: write.fence, version: 0 } : stored;
}
