// Runs `attempt.transaction()` on a `FencedMongoDatabase`: a fenced transaction that also writes its commit marker.

import { type Lease, LockConfigInvalidError, Opening, runOutside } from '../../core/index.js';
import type { Claimed, CommitMarkerDatabase, StoredResult } from '../../idempotency/index.js';
import { type DriverSession, CommitMarkerDocuments } from '../../stores/mongodb/index.js';
import type { MongoFence } from './mongo-fence.js';
import type { CommitMarkerClaim, MongoTransaction } from './mongo-transaction.js';

const CLAIMED: Claimed = { kind: 'claimed', fence: 1, attempt: 1, takenOver: false };

export class MongoCommitMarkers implements CommitMarkerDatabase {
  readonly isAuxiliary = true;
  readonly #documents: CommitMarkerDocuments;
  readonly #opening = new Opening(() => runOutside(() => this.#documents.open()));
  readonly #rolledBack = new WeakSet<object>();

  constructor(
    private readonly fence: MongoFence,
    readonly tenant: string | undefined,
    readonly is: (given: object) => boolean,
    private readonly newTransaction: (marker: CommitMarkerClaim) => Promise<MongoTransaction>,
  ) {
    this.#documents = new CommitMarkerDocuments(fence.server);
  }

  isProtectedBy(lease: Lease): boolean {
    return this.fence.concerns(lease);
  }

  readonly claimWithin: CommitMarkerDatabase['claimWithin'] = async ({ id, fence }, isolation, work) => {
    if (isolation)
      throw new LockConfigInvalidError(
        'attempt.transaction() did not run, because MongoDB has no isolation levels. Omit isolation.',
      );
    let committed: StoredResult | undefined;
    let transaction: MongoTransaction | undefined;
    let hasRun = false;
    const claim = async (session: DriverSession): Promise<void> => {
      committed = await this.#documents.claim(session, id);
    };
    try {
      await this.check();
      transaction = await this.newTransaction({ id, fence, claim });
      // A replay commits too, which confirms that a majority has the marker that it has read.
      return await transaction.run(async (session) => {
        if (committed) return { kind: 'done', result: committed } as const;
        hasRun = true;
        const ending = await work(CLAIMED, session);
        if (ending.kind !== 'done') throw new Error('A marker needs a result.');
        await this.#documents.complete(session, id, ending.result);
        return CLAIMED;
      });
    } catch (error) {
      // The rollback of a replay says nothing about the earlier commit. A lost lock throws the same error in both.
      if (hasRun && !transaction?.mayHaveCommitted) this.#rolledBack.add(Object(error) as object);
      else this.#rolledBack.delete(Object(error) as object);
      throw error;
    }
  };

  provesRollback(error: unknown): boolean {
    return this.#rolledBack.has(Object(error) as object);
  }

  check(): Promise<void> {
    return this.#opening.get();
  }

  findAndKeep(prefix: string): Promise<readonly string[]> {
    return this.#documents.findAndKeep(prefix);
  }

  expire(ids: readonly string[], retentionMs: number): Promise<void> {
    return this.#documents.expire(ids, retentionMs);
  }

  resetForTest(): Promise<void> {
    return this.#documents.clear();
  }
}
