import type { EventEmitter } from 'node:events';

import type { LockEventHub } from '../../locks/index.js';
import { driverCode } from '../../sql/index.js';
import type { Activity, Transaction } from './connection/transaction.js';

/** A client of `pg`, or a connection of `mysql2`. */
interface Client extends EventEmitter {
  /** `pg` only. */
  readonly connection?: EventEmitter;
  readonly processID?: number;
  readonly threadId?: number;
}

const POSTGRES_IDLE_TIMEOUT = '25P03';
/** MySQL rounds the limit to whole seconds. */
const ROUNDING_MS = 500;

/**
 * Reports the sessions that the server has ended at our idle limit. Only their owner can know, so a frozen one reports when it continues.
 * MariaDB gives no reason. There, and on MySQL, a connection counts if it is lost after a pause of that length.
 */
export class IdleTimeouts {
  constructor(private readonly events: LockEventHub) {}

  /** Called when a transaction with this limit sends a statement. */
  noteStatement(transaction: Transaction, limitMs: number): void {
    const sentAtMs = performance.now();
    const known = transaction.activity;
    if (known) {
      known.limitMs = Math.min(known.limitMs, limitMs);
      known.pauseMs = sentAtMs - known.sentAtMs;
      known.sentAtMs = sentAtMs;
      return;
    }
    const activity = { limitMs, sentAtMs, pauseMs: 0 };
    transaction.activity = activity;
    transaction.runner.connect().then(
      (client: Client) => this.#watch(transaction, client, activity),
      () => undefined, // the statement fails for the same reason
    );
  }

  #watch({ over, owners, end }: Transaction, client: Client, activity: Activity): void {
    if (over) return;
    // The client of `pg` passes a server error only to the running statement, if there is one.
    const [source, event] = client.connection ? [client.connection, 'errorMessage'] : [client, 'error'];
    const report = (error: unknown): void => {
      const { limitMs, sentAtMs, pauseMs } = activity;
      const isTimeout = client.connection
        ? driverCode(error) === POSTGRES_IDLE_TIMEOUT
        : Math.max(pauseMs, performance.now() - sentAtMs) >= Math.max(limitMs - ROUNDING_MS, ROUNDING_MS);
      const [owner] = owners;
      if (!isTimeout || !owner) return;
      source.off(event, report);
      const { key, template, store, token } = owner;
      const pid = client.processID ?? client.threadId ?? 0;
      this.events.emit({
        type: 'session-terminated',
        key,
        template,
        store,
        token,
        pid,
        idleLimitMs: Math.round(limitMs),
      });
    };
    source.on(event, report);
    end.cleanups.push(() => source.off(event, report));
  }
}
