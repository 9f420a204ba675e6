// Runs the calls of `attempt.transaction()` in one attempt. Each transaction commits a marker row with its result. A
// rerun that finds the marker returns that result instead of running the transaction again.

import {
  contextLeases,
  LockConfigInvalidError,
  newOwnerId,
  rejectMistakes,
  warningOf,
  warnOnce,
} from '../../core/index.js';
import { flushedAfter } from '../store/deferred-writes.js';
import type { SavedCall } from '../journal/saved-call.js';
import { unfinished } from '../outcomes/idempotency-errors.js';
import type { ClaimAnswer, RecordEnding } from '../store/idempotency-store.js';
import { isAfterFirstStep } from '../records/begun-steps.js';
import { NO_FINGERPRINT } from '../records/record-identity.js';
import { asciiJson } from '../serialization/ascii-json.js';
import type { AttemptTransactionOptions } from '../options/step-options.js';
import type { CallProgress } from './call-progress.js';
import {
  KEEP_COMMIT_MARKER_MS,
  commitMarkerDatabasesOf,
  markerId,
  type CommitMarkerDatabase,
} from './commit-markers.js';
import { unreadableResult, type SavedValues } from './saved-values.js';

const CODEC = 'typed-json/1';
const ENCRYPTED_CODEC = 'typed-json/1+encrypted';

interface TransactionWork<T> {
  /**
   * Called before a transaction that is not known to be committed. Throws or rejects if the transaction must not run.
   */
  checkPath(): Promise<void> | undefined;
  /**
   * Called when it is this transaction's turn to run (a call's transactions run one at a time), unless it is known to
   * be committed. Changes that this hook makes to the journal are stored before BEGIN.
   */
  beforeBegin(): void;
  work(manager: unknown): PromiseLike<T> | T;
}

/**
 * Tells `run()` to start again: the journal had the entry of an earlier attempt, whose markers must be looked up first.
 */
const RESTART = Symbol('restart');

export class AttemptTransactions {
  /** The markers that are known to be committed, by their ids. */
  readonly #committed = new Map<string, CommitMarkerDatabase>();
  /** The marker ids of the transactions whose COMMIT this attempt has sent without getting a response. */
  readonly #unconfirmed = new Set<string>();
  /** The names of the transactions that have thrown, although they are committed or may be. */
  readonly #inDoubt = new Set<string>();
  /** The id of the call whose markers `findCommitted()` has already looked up, so that the look-up is not repeated. */
  #foundCallId: string | undefined;
  /**
   * The most recently queued transaction. The transactions of one call run one after the other, because their markers
   * share a database lock.
   */
  #latest: Promise<unknown> = Promise.resolve();

  constructor(
    private readonly progress: CallProgress,
    private readonly values: SavedValues,
  ) {}

  get hasCommitted(): boolean {
    return this.#committed.size > 0;
  }

  /** Resolves when the transactions that are open, or queued behind an open one, have ended. */
  async untilIdle(): Promise<void> {
    await this.#latest.catch(() => undefined);
  }

  /**
   * Returns the name of a transaction that threw but may still have committed, if there is one. Names in `except` are
   * ignored.
   */
  inDoubt(except?: ReadonlySet<string>): string | undefined {
    for (const name of this.#inDoubt) if (!except?.has(name)) return name;
    return undefined;
  }

  hasCommittedBesides(names: Iterable<string>): boolean {
    return (
      this.hasCommitted && [...names].filter((name) => this.#isCommitted(name)).length < this.#committed.size
    );
  }

  /**
   * Asks the databases which transactions earlier attempts have committed. Returns undefined if no lookup is needed.
   */
  findCommitted(): Promise<void> | undefined {
    const { call, journal, ownCallId } = this.progress;
    const saved = journal.call;
    if (!saved || saved.callId === ownCallId || saved.callId === this.#foundCallId) return undefined;
    return commitMarkerDatabasesOf(call)
      .findAndKeep(saved)
      .then((found) => {
        for (const [database, ids] of found) for (const id of ids) this.#noteCommitted(database, id);
        this.#foundCallId = saved.callId;
      });
  }

  async run<T>(name: string, options: AttemptTransactionOptions, given: TransactionWork<T>): Promise<T> {
    const finding = this.findCommitted();
    if (finding)
      await finding.catch((error: unknown) => {
        this.#inDoubt.add(name);
        throw error;
      });
    const isReplay = this.hasCommitted && this.#isCommitted(name);
    const checking = isReplay ? undefined : given.checkPath();
    if (checking) await checking;
    const run = (): Promise<T | typeof RESTART> => this.#run(name, options, given, isReplay);
    const value = await (this.#latest = this.#latest.then(run, run));
    if (value === RESTART) return this.run(name, options, given);
    this.#inDoubt.delete(name);
    return value;
  }

  /**
   * Schedules the call's markers to expire after `retentionMs`. Call it only after the store has confirmed that the
   * journal entry is marked as finished. Failures are ignored: a leftover marker only takes up space.
   */
  async expireMarkers(): Promise<void> {
    const { retentionMs } = this.progress.call.options;
    const idsIn = (database: CommitMarkerDatabase): string[] =>
      [...this.#committed].flatMap(([id, one]) => (one === database ? [id] : []));
    const databases = [...new Set(this.#committed.values())];
    await Promise.allSettled(databases.map((database) => database.expire(idsIn(database), retentionMs)));
  }

  async #run<T>(
    name: string,
    { database: chosen, isolation }: AttemptTransactionOptions,
    given: TransactionWork<T>,
    isReplay: boolean,
  ): Promise<T | typeof RESTART> {
    const { progress } = this;
    const { call, journal } = progress;
    const { label, tenant } = call.identity;
    const databases = commitMarkerDatabasesOf(call);
    const leases = contextLeases();
    const database = databases.choose(chosen, tenant, leases);
    if (!chosen && databases.isAmbiguous(database, tenant, leases)) {
      if (!journal.isUsed && !isAfterFirstStep())
        rejectMistakes([warningOf('TRANSACTION_DATABASE_AMBIGUOUS', { label })]);
      warnOnce('TRANSACTION_DATABASE_AMBIGUOUS', { label });
    }
    this.#requireOwner();
    const isContinued = this.#isContinued;
    if (isContinued || isReplay) this.#inDoubt.add(name);
    // An earlier attempt's COMMIT of this transaction may still be in flight. So assume that it may be committed until
    // this attempt has claimed the marker row, which proves that it was not.
    let mayBeCommitted = journal.call?.mayHaveCommitted === true;
    let value!: T;
    let id = '';
    let response: ClaimAnswer;
    try {
      const callId = isReplay ? journal.call?.callId : await this.#storeCall(database, given);
      if (callId === undefined) return RESTART;
      id = markerId(callId, name);
      const terms = {
        leaseMs: call.options.leaseMs,
        keepMs: KEEP_COMMIT_MARKER_MS,
        fence: progress.record.fence,
        takeOver: false,
        maxAttempts: 1,
      };
      const claim = { id, ownerId: newOwnerId(), fingerprint: NO_FINGERPRINT, label, ...terms };
      response = await database.claimWithin(claim, isolation, async (_, manager) => {
        mayBeCommitted = false;
        this.#noteNotCommitted(name, id);
        // Check again that this attempt owns the record, to prevent a second commit. The marker may be missing only
        // because a newer attempt finished the call so long ago that the marker has expired. In that case this
        // attempt's lease has expired too, and the check throws.
        this.#requireOwner();
        value = await flushedAfter(manager, given.work(manager));
        const ending = await this.#endingWith(id, value);
        this.#unconfirmed.add(id);
        this.#inDoubt.add(name);
        return ending;
      });
    } catch (error) {
      if (database.provesRollback?.(error)) this.#noteNotCommitted(name, id);
      const mayHaveCommitted = mayBeCommitted || this.#unconfirmed.size > 0 || this.hasCommitted;
      // A parallel step may have found an earlier attempt's entry meanwhile, whose commits are not looked up yet.
      if (!progress.blockedBy && isContinued === this.#isContinued) journal.update({ mayHaveCommitted });
      throw error;
    }
    if (response.kind !== 'claimed' && response.kind !== 'done')
      throw unfinished(
        call,
        `its transaction "${name}" could not begin, because another one has locked its marker`,
      );
    this.#noteCommitted(database, id);
    if (response.kind === 'claimed') return value;
    const { outcome, codec, body } = response.result;
    if (outcome === 'omitted') return unreadableResult(name) as T;
    if (codec === CODEC) return this.values.revive(body) as T;
    if (call.encryption) return this.values.revive(await call.encryption.decrypt(body, id)) as T;
    throw new LockConfigInvalidError(
      `The result of the transaction "${name}" is encrypted, and no encryption is configured here.`,
    );
  }

  #requireOwner(): void {
    const { progress } = this;
    try {
      progress.requireOwner();
    } catch (error) {
      progress.call.runtime?.fences.countIfLost(error, [...progress.leases, ...contextLeases()]);
      throw error;
    }
  }

  /**
   * Makes sure that the call's id is stored in the journal, because a rerun needs it to find the transaction's marker.
   * Returns that id, or undefined if the store turned out to hold an earlier attempt's entry.
   */
  async #storeCall(
    database: CommitMarkerDatabase,
    given: TransactionWork<unknown>,
  ): Promise<string | undefined> {
    const { progress } = this;
    const { journal } = progress;
    const isStored = this.hasCommitted || journal.steps.values().some(({ state }) => state === 'done');
    const callId = progress.begin();
    given.beforeBegin();
    journal.update(committingIn(database));
    // Skip the write only if the entry is stored and has no unsaved refusal or error that the method has caught. Those
    // must be stored before BEGIN: the transaction may react to one, for example by releasing stock, and a retry must
    // then not charge the customer.
    if (isStored && !journal.hasUnstoredDecision) return callId;
    await progress.save();
    return journal.call?.callId === callId ? callId : undefined;
  }

  async #endingWith(id: string, value: unknown): Promise<RecordEnding> {
    const { encryption, options } = this.progress.call;
    const text = this.values.ofTransaction(value, options.maxResultBytes);
    const result =
      text === undefined
        ? ({ outcome: 'omitted', codec: CODEC, body: '' } as const)
        : encryption
          ? ({ outcome: 'value', codec: ENCRYPTED_CODEC, body: await encryption.encrypt(text, id) } as const)
          : ({ outcome: 'value', codec: CODEC, body: asciiJson(text) } as const);
    return { kind: 'done', result, keepMs: KEEP_COMMIT_MARKER_MS };
  }

  /** True if the journal has the call of an earlier attempt. */
  get #isContinued(): boolean {
    const { journal, ownCallId } = this.progress;
    return journal.call !== undefined && journal.call.callId !== ownCallId;
  }

  #isCommitted(name: string): boolean {
    return this.#committed.has(markerId(this.progress.begunCall.callId, name));
  }

  #noteNotCommitted(name: string, id: string): void {
    this.#unconfirmed.delete(id);
    this.#inDoubt.delete(name);
  }

  #noteCommitted(database: CommitMarkerDatabase, id: string): void {
    this.#committed.set(id, database);
    this.#unconfirmed.delete(id);
    this.progress.journal.update(committingIn(database));
  }
}

function committingIn({ isAuxiliary }: CommitMarkerDatabase): Partial<SavedCall> {
  return { mayHaveCommitted: true, ...(isAuxiliary && { usesAuxiliary: true }) };
}
