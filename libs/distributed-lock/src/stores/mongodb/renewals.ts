// Renews many leases of one collection in one statement, for the lock store and the idempotency store.

import { countdown, onResponseTimeout, type RenewalAnswer } from '../../core/index.js';
import type { Fields } from './driver.js';
import { all, literal } from './expressions.js';
import type { MongoServer } from './server.js';

/** A busy server shares its CPU equally among commands, so a large batch would take seconds. */
const BATCH_SIZE = 25;
/** A response has only a count. So a batch with a lost lease is repeated in this many parts, until that lease is found. */
const PARTS = 5;

interface LeaseCollection {
  readonly name: string;
  /** An expression that is false once the owner's lease has ended. */
  readonly isHeld: Fields;
  /**
   * Also sends a batch in parts after half of its timeout, because it may wait for a document that a transaction has
   * written. That is safe only if a lease never changes its length, since the slower command may still arrive.
   */
  readonly splitsSlowBatches: boolean;
}

interface PendingRenewal {
  readonly id: string;
  readonly ownerId: string;
  /** The fields that the renewal sets. */
  readonly times: Fields;
  readonly remainingMs: () => number;
  resolve(response: RenewalAnswer): void;
  reject(error: unknown): void;
}

export class MongoRenewals {
  readonly #due: PendingRenewal[] = [];

  constructor(
    private readonly server: MongoServer,
    private readonly collection: LeaseCollection,
  ) {}

  /** Renewals that are requested together share their commands. */
  renew(id: string, ownerId: string, times: Fields, timeoutMs: number): Promise<RenewalAnswer> {
    if (this.#due.length === 0)
      void Promise.resolve().then(() => this.#sendAll(this.#due.splice(0), BATCH_SIZE));
    return new Promise((resolve, reject) =>
      this.#due.push({ id, ownerId, times, remainingMs: countdown(timeoutMs), resolve, reject }),
    );
  }

  #sendAll(renewals: readonly PendingRenewal[], batchSize: number): void {
    for (let first = 0; first < renewals.length; first += batchSize)
      void this.#send(renewals.slice(first, first + batchSize));
  }

  async #send(batch: readonly PendingRenewal[]): Promise<void> {
    const command = { update: this.collection.name, updates: this.#updatesOf(batch) };
    const timeoutMs = Math.max(...batch.map(({ remainingMs }) => remainingMs()));
    let isSplit = false;
    const split = (): void => {
      if (!isSplit) this.#sendAll(batch, Math.ceil(batch.length / PARTS));
      isSplit = true;
    };
    const maySplit = this.collection.splitsSlowBatches && batch.length > 1;
    const onResponse = maySplit ? onResponseTimeout(timeoutMs / 2, split) : undefined;
    try {
      const renewed = await this.server.write(command, timeoutMs, { isRenewal: true });
      if (renewed > 0 && renewed < batch.length) split();
      else for (const renewal of batch) renewal.resolve(renewed > 0 ? 'renewed' : 'lost');
    } catch (error) {
      for (const renewal of batch) renewal.reject(error);
    } finally {
      onResponse?.();
    }
  }

  /** Leases of one length share a statement, so that the server plans only one. */
  #updatesOf(batch: readonly PendingRenewal[]): readonly Fields[] {
    const groups = new Map<string, { times: Fields; leases: [id: string, ownerId: string][] }>();
    for (const { id, ownerId, times } of batch) {
      const name = JSON.stringify(times);
      const group = groups.get(name) ?? { times, leases: [] };
      group.leases.push([id, ownerId]);
      groups.set(name, group);
    }
    return [...groups.values()].map(({ times, leases }) => {
      const $expr = all(this.collection.isHeld, { $in: [['$_id', '$ownerId'], literal(leases)] });
      return {
        q: { _id: { $in: leases.map(([id]) => id) }, $expr },
        u: [{ $set: times }],
        multi: true,
        hint: { _id: 1 },
      };
    });
  }
}
