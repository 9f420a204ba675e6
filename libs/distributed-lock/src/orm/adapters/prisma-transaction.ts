// The state of one fenced transaction of Prisma 7. `PrismaRequests` finds it for each operation.

import type { AdapterOptions } from '../adapter.js';
import type { BatchHost } from './prisma-batch.js';
import { PrismaQueue, type Route } from './prisma-queue.js';
import { PrismaSavepoints } from './prisma-savepoints.js';

export class PrismaTransaction implements BatchHost {
  readonly queue = new PrismaQueue();
  readonly savepoints = new PrismaSavepoints((error) => this.refuseCommit(error));
  readonly inTurn = this.queue.inTurn;
  readonly guard: Route['guard'];
  readonly failed: Promise<void>;
  #refusal: { readonly error: unknown } | undefined;
  #batches = 0;

  constructor(
    { guard, onFailure, checkCommit }: AdapterOptions,
    readonly execute: BatchHost['execute'],
  ) {
    this.guard = guard;
    this.failed = new Promise((resolve) => onFailure?.(resolve));
    checkCommit?.(() => {
      if (this.#refusal) throw this.#refusal.error;
      this.savepoints.requireClosed();
    });
  }

  /** Each name is new, because a command that has timed out may have left its savepoint behind. */
  newSavepointName(): string {
    return `lock_batch_${(this.#batches += 1)}`;
  }

  /** The transaction fails with the first such error, even if the application has caught it. */
  refuseCommit(error: unknown): void {
    this.#refusal ??= { error };
  }
}
