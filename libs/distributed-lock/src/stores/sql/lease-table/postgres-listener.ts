// Release notifications on PostgreSQL, for `LeaseTableStore`: one LISTEN connection per lease table. An expiry sends no
// notification. Behind a pooler, which may run LISTEN on any session, there are none at all.

import { createHash } from 'node:crypto';
import { setTimeout as sleep } from 'node:timers/promises';

import {
  type BackoffPolicy,
  type KeyWatch,
  ReleaseSubscription,
  type SubscriberConnection,
  systemClock,
  withinTime,
} from '../../../core/index.js';
import {
  cut,
  openOwnConnection,
  type OwnSession,
  setUpSession,
  sharesBackends,
  type SqlDatabase,
  type SqlSession,
} from '../../../sql/index.js';

const CHANNEL = 'nestjs_distributed_lock_lease';
/** A server that has no free connection, or denies notifications, must not get several tries a second. */
const RECONNECTS: BackoffPolicy = { firstMs: 200, maxMs: 5_000 };
/** Only a ping detects a frozen or unreachable server. */
const PING_MS = 10_000;
const RESPONSE_TIMEOUT_MS = 2_000;

export class PostgresListener {
  readonly #subscription = new ReleaseSubscription({
    reconnects: RECONNECTS,
    listen: (subscriber) => this.#listen(subscriber),
  });
  #isClosed = false;

  constructor(
    private readonly database: SqlDatabase,
    private readonly table: string,
  ) {}

  watch(key: string, wake: () => void): KeyWatch {
    return this.#subscription.watch(noticeName(this.table, key), wake);
  }

  close(): void {
    this.#isClosed = true;
    this.#subscription.close();
  }

  async #listen(subscriber: SubscriberConnection): Promise<void> {
    if (this.#isClosed) return this.#subscription.close();
    const own = await openOwnConnection(this.database, { poolSize: 1 });
    try {
      const session = await own.acquire();
      const { connection } = session;
      try {
        await this.#receive(session, subscriber);
      } finally {
        subscriber.end();
        cut(connection);
        session.release();
      }
    } finally {
      await own.close();
    }
  }

  async #receive(session: OwnSession, { signal, subscribed, end }: SubscriberConnection): Promise<void> {
    const { connection } = session;
    for (const event of ['error', 'end']) connection.on(event, end);
    connection.on('notification', ({ channel, payload }: Notice) => {
      if (channel === CHANNEL) this.#subscription.waiters.wake(payload);
    });
    if (signal.aborted) return;
    await withinTime(systemClock, RESPONSE_TIMEOUT_MS, async () =>
      setUpSession('postgres', session, 'notifications'),
    );
    if (sharesBackends(connection)) return this.close();
    await query(session, `EXPLAIN SELECT ${noticeOfRelease(this.table, "''")}`); // if we may not notify, neither may the releasing process
    await query(session, `LISTEN ${CHANNEL}`);
    await query(session, `SELECT pg_advisory_lock_shared(${listenersOf(this.table)})`);
    subscribed();
    do
      await sleep(PING_MS, undefined, { ref: false, signal }); // rejects when the connection has to close
    while ((await query(session, STILL_PRIMARY)).length > 0);
  }
}

/** No row on a demoted primary, where no release will be announced again. */
const STILL_PRIMARY = "SELECT 1 WHERE current_setting('transaction_read_only') = 'off'";

interface Notice {
  readonly channel: string;
  readonly payload: string;
}

/**
 * SQL for the release statement that notifies the waiters. `name` is an expression for {@link noticeName}.
 *
 * Transactions that notify commit one at a time, so nothing is sent while there is no listener. Each listener holds a
 * shared advisory lock, which this tries to take exclusively. A new listener therefore waits for each running release
 * that has not seen it.
 */
export function noticeOfRelease(table: string, name: string): string {
  const hasNoListener = `pg_try_advisory_xact_lock(${listenersOf(table)})`;
  return `CASE WHEN NOT ${hasNoListener} THEN pg_notify('${CHANNEL}', ${name}) END`;
}

/** A digest, because a key may be too long for a notification, and other sessions should not see it. */
export function noticeName(table: string, key: string): string {
  return digest(`${table}:${key}`).toString('base64url');
}

function listenersOf(table: string): string {
  return digest(`listeners of ${table}`).readBigInt64BE().toString();
}

function digest(text: string): Buffer {
  return createHash('sha256').update(`nestjs-distributed-lock release:${text}`).digest();
}

async function query(session: SqlSession, sql: string): Promise<readonly unknown[]> {
  return withinTime(
    systemClock,
    RESPONSE_TIMEOUT_MS,
    () => session.query(sql) as Promise<readonly unknown[]>,
  );
}
