// Sends concurrent calls in one statement and one commit. The lease table, the idempotency table and the fence each
// have a `Batcher`.

import { markUnsent } from '../../core/index.js';
import type { OwnSession } from '../connections/connection.js';
import { noFreeConnection } from '../connections/connection-turns.js';
import type { Dialect } from '../text/dialect.js';
import type { OwnConnections } from '../connections/own-connections.js';
import { countdown, isReadOnly } from '../connections/transient.js';
import type { BatchCall, BatchSender, Operation, ChangeResults } from './batch-call.js';
import { BATCH_SIZE, BatchQueue, STALL_MS } from './batch-queue.js';
import { MysqlBatches } from './mysql-batches.js';
import { PostgresBatches } from './postgres-batches.js';

const CHAIN_PAUSE_MS = 30_000;
/** Renewals are small, and thousands can be due at once. */
export const RENEWALS_PER_BATCH = 500;

interface TimedCall<Result> {
  readonly call: BatchCall<Result>;
  readonly remainingMs: () => number;
  /** Set once it has been given a connection. */
  wasSent: boolean;
}

interface Pending extends TimedCall<unknown> {
  readonly home: Batcher;
  readonly operation: Operation;
  readonly rows: readonly string[];
  resolve(result: unknown): void;
  reject(error: unknown): void;
}

/**
 * A call runs alone if its row is locked, or if the server has rolled its batch back. So a blocked or failing key affects
 * no other. If the outcome of a batch is unknown, all its calls reject and none is repeated.
 */
export class Batcher {
  /** How many calls the core should start at a time. */
  readonly callsAtOnce: number;
  /** Undefined on SQLite, which has no round trips to save. */
  readonly #sender: BatchSender | undefined;
  readonly #queues = new Map<unknown, BatchQueue<Pending>>();
  /** Tables that may be locked, because a batch has stalled and failed. Their calls run alone until one succeeds. */
  readonly #suspended = new Set<string>();
  /**
   * Chained changes pause after a stalled batch. The locked table may be that of a later change, which a call that runs
   * alone would not detect.
   */
  #chainsResumeInMs = countdown(0);

  constructor(
    dialect: Dialect,
    private readonly pool: OwnConnections,
  ) {
    if (dialect !== 'sqlite') this.#sender = dialect === 'mysql' ? new MysqlBatches() : new PostgresBatches();
    this.callsAtOnce = this.#sender ? BATCH_SIZE : Math.max(1, pool.poolSize - 1);
  }

  /** False on SQLite. */
  get sendsBatches(): boolean {
    return this.#sender !== undefined;
  }

  /**
   * @param home the batcher in which the call runs alone, if it belongs to another store. The call must not block the
   * connections of this one
   */
  run<Result>(call: BatchCall<Result>, timeoutMs: number, home: Batcher = this): Promise<Result> {
    const sender = this.#sender;
    const operation = call.changes[0]?.operation;
    const remainingMs = countdown(timeoutMs);
    if (!sender || !operation) return home.#runAlone({ call, remainingMs, wasSent: false });
    if (this.#suspended.has(operation.table) && !operation.isRenewal)
      return home.#runAlone({ call, remainingMs, wasSent: false }).then((result) => {
        this.#suspended.delete(operation.table);
        return result;
      });
    const rows = call.changes.map((change) => change.operation.table + change.item.key);
    return new Promise((resolve, reject) =>
      this.#queueOf(sender, operation).add({
        call,
        home,
        operation,
        rows,
        remainingMs,
        wasSent: false,
        resolve,
        reject,
      }),
    );
  }

  #queueOf(sender: BatchSender, operation: Operation): BatchQueue<Pending> {
    const lane = operation.isRenewal ? operation : sender.laneOf(operation);
    const size = operation.isRenewal ? RENEWALS_PER_BATCH : BATCH_SIZE;
    return this.#queues.getOrInsertComputed(
      lane,
      () => new BatchQueue(this.pool, (batch) => this.#send(sender, batch), size),
    );
  }

  async #send(sender: BatchSender, batch: readonly Pending[]): Promise<void> {
    const changes = batch.reduce((sum, { call }) => sum + call.changes.length, 0);
    const first = (batch[0] as Pending).operation;
    if (!sender.accepts(first, changes)) {
      await Promise.all(batch.map(async (pending) => this.#settle(pending, [], batch.length === 1)));
      return;
    }
    let sent = batch;
    const tryOnce = (session: OwnSession): Promise<readonly ChangeResults[]> => {
      sent = rejectExpired(sent);
      for (const pending of sent) pending.wasSent = true;
      if (sent.length === 0) return Promise.resolve([]);
      const stallsInMs = countdown(STALL_MS);
      const chains = this.#chainsResumeInMs() <= 0;
      const calls = sent.map(({ call }) => (chains ? call.changes : call.changes.slice(0, 1)));
      return sender.send(session, calls).catch((error: unknown) => {
        if (stallsInMs() < 0) {
          for (const { operation } of sent) this.#suspended.add(operation.table);
          this.#chainsResumeInMs = countdown(CHAIN_PAUSE_MS);
        }
        // The pool replaces connections to a demoted primary, and then retries.
        if (isReadOnly(error) || !sender.isRollback(error)) throw error;
        return [];
      });
    };
    try {
      const results = await this.pool.run(
        Math.max(...batch.map(({ remainingMs }) => remainingMs())),
        tryOnce,
        first.isRenewal ? 'renewal' : 'normal',
      );
      sent.forEach((pending, index) => void this.#settle(pending, results[index] ?? []));
    } catch (error) {
      for (const pending of sent) pending.reject(failureOf(pending, error));
    }
  }

  /** Returns a promise if the call has to run alone. It never rejects. */
  #settle(pending: Pending, results: ChangeResults, isLone = false): Promise<unknown> | undefined {
    try {
      const result = pending.call.read(results);
      const alone = result === undefined ? pending.home.#runAlone(pending, isLone) : undefined;
      pending.resolve(alone ?? result);
      return alone?.catch(() => undefined);
    } catch (error) {
      pending.reject(error);
      return undefined;
    }
  }

  /** @param isLone the call takes the place of a batch, and so does not queue behind blocked calls */
  async #runAlone<Result>(timed: TimedCall<Result>, isLone = false): Promise<Result> {
    const { call, remainingMs } = timed;
    const blocking = call.changes[0]?.operation.isRenewal ? 'blocking-renewal' : 'blocking';
    const send = (session: OwnSession, limitMs: number): Promise<Result> => {
      timed.wasSent = true;
      return call.alone(session, limitMs);
    };
    try {
      return await this.pool.run(remainingMs(), send, isLone ? 'normal' : blocking);
    } catch (error) {
      throw failureOf(timed, error);
    }
  }
}

/** Returns the calls that have time left. */
function rejectExpired(batch: readonly Pending[]): readonly Pending[] {
  return batch.filter((pending) => {
    if (pending.remainingMs() >= 0) return true;
    pending.reject(failureOf(pending, noFreeConnection()));
    return false;
  });
}

function failureOf({ wasSent }: TimedCall<unknown>, error: unknown): unknown {
  return wasSent ? error : markUnsent(error);
}
