// Reads the records of concurrent callers in one statement, for `RecordTableStore`. Each waiting duplicate polls its
// record, and a statement for each poll would fill the pool.

import type { StoredRecord } from '../../../idempotency/index.js';
import { BatchQueue, countdown, type OwnConnections, type QueuedCall } from '../../../sql/index.js';
import { type BatchedRecords, recordOf } from './records.js';

interface PendingRead extends QueuedCall {
  readonly id: string;
  readonly remainingMs: () => number;
  resolve(record: StoredRecord | null): void;
  reject(error: unknown): void;
}

export class RecordReads {
  readonly #queue: BatchQueue<PendingRead>;

  constructor(
    private readonly pool: OwnConnections,
    private readonly statements: BatchedRecords,
  ) {
    this.#queue = new BatchQueue(pool, (reads) => this.#send(reads));
  }

  read(id: string, timeoutMs: number): Promise<StoredRecord | null> {
    return new Promise((resolve, reject) =>
      this.#queue.add({ id, remainingMs: countdown(timeoutMs), rows: [], wasSent: false, resolve, reject }),
    );
  }

  async #send(reads: readonly PendingRead[]): Promise<void> {
    const ids = reads.map(({ id }) => id);
    const timeoutMs = Math.max(...reads.map(({ remainingMs }) => remainingMs()));
    try {
      const rows = await this.pool.run(timeoutMs, (session) => {
        for (const read of reads) read.wasSent = true;
        return this.statements.read(session, ids);
      });
      for (const read of reads) read.resolve(recordOf(rows.get(read.id)));
    } catch (error) {
      for (const read of reads) read.reject(error);
    }
  }
}
