// Tests that fence raises are delayed and batched while the connection pool is saturated. TypeORM and each adapter run
// these tests on a real pool.
import timers from 'node:timers';

import { type LockOptions, type LockService, memoryStore } from 'nestjs-distributed-lock';
import { ManualClock } from 'nestjs-distributed-lock/testing';

import { type DatabaseKind, describeOnDatabases } from '../support/databases.js';
import { until } from '../support/eventually.js';
import { Bank, gate } from './bank.js';
import type { Library } from './libraries.js';

export const POOL_SIZE = 2;

/** A clock that never advances, and a lock store on it. A short lease then outlasts any pause of the test process. */
export function frozenTime() {
  const clock = new ManualClock();
  return { clock, store: memoryStore({ clock }) };
}

/** An application whose fence protects `account:<id>`. */
export interface Application {
  readonly locks: LockService;
  transaction(work: () => Promise<void>): Promise<unknown>;
  /** Sends SQL outside the application's pool. */
  query(sql: string): Promise<unknown[]>;
}

export function adapterUnderSaturation(name: string, library: Library): void {
  describeOnDatabases(['postgres', 'mariadb'], `a fence raise with ${name}`, (_start, _dialect, kind) => {
    const bank = new Bank(kind, library);
    // The nested `describe` makes its cleanup run first, so that the transactions have ended before `bank` closes their
    // pool.
    describe('on a busy pool', () =>
      raisesUnderSaturation(kind, async () => {
        const { clock, store } = frozenTime();
        const service = { clock, stores: { default: store } };
        const { locks, db } = await bank.replica({ poolSize: POOL_SIZE, service });
        return { locks, transaction: (work) => db.transaction(work), query: (sql) => bank.admin.query(sql) };
      }));
  });
}

export function raisesUnderSaturation(kind: DatabaseKind, start: () => Promise<Application>): void {
  let lastId = 0;
  let finish: () => Promise<unknown>;

  /**
   * Saturates the pool: all connections are in use, and `queued` more transactions wait. The library then delays fence
   * raises to batch them. That delay elapses only when the test advances the returned clock.
   */
  async function setUp(queued: number) {
    const app = await start();
    const [locked, warmedUp, ended] = [gate(), gate(), gate()];
    const count = 2 * POOL_SIZE + queued;
    let [lockCount, begunCount] = [0, 0];
    const occupy = async () => {
      lockCount += 1;
      await locked.opened;
      await app.transaction(() => ((begunCount += 1) <= POOL_SIZE ? warmedUp : ended).opened);
    };
    const calls = Array.from({ length: count }, () => app.locks.withLock(`account:${(lastId += 1)}`, occupy));
    finish = () => (ended.open(), Promise.allSettled(calls));
    await until('all have their lock', () => lockCount === count);
    locked.open();
    await until('the pool is full', () => begunCount === POOL_SIZE);
    warmedUp.open();
    await until('the pool is full again', () => begunCount === 2 * POOL_SIZE);

    const clock = new ManualClock();
    // Mock only `node:timers`, which the delay of a fence raise uses. The drivers and the library's timeouts use other
    // timers, so they are not affected.
    jest
      .spyOn(timers, 'setTimeout')
      .mockImplementation((run, delayMs = 0) => clock.schedule(delayMs, run) as never);
    jest
      .spyOn(timers, 'clearTimeout')
      .mockImplementation((timer) => (timer as unknown as { cancel(): void }).cancel());
    const tokens: number[] = [];
    const call = (options: LockOptions = {}) =>
      app.locks.withLock(
        `account:${(lastId += 1)}`,
        { waitMs: 600_000, ...options },
        ({ token }) => void tokens.push(token),
      );
    const delayedCall = async (options?: LockOptions) => {
      const armed = clock.armed;
      const outcome = call(options).then(
        () => 'ran',
        (error: unknown) => error,
      );
      await until('the raise is delayed', () => clock.armed > armed, 20_000);
      return { outcome };
    };
    return { ...app, clock, tokens, call, delayedCall };
  }

  afterEach(async () => {
    jest.restoreAllMocks();
    await finish();
  });

  it('is not delayed below saturation', async () => {
    const { call, tokens } = await setUp(POOL_SIZE - 1);
    await call();
    expect(tokens).toHaveLength(1);
    expect(timers.setTimeout).not.toHaveBeenCalled();
  });

  it('waits for others while the pool is saturated, and shares their statement', async () => {
    const { call, delayedCall, tokens, query } = await setUp(POOL_SIZE);
    const outcomes: Promise<unknown>[] = [];
    while (outcomes.length < 15) outcomes.push((await delayedCall()).outcome);
    expect(tokens).toEqual([]);
    await Promise.all([call(), ...outcomes]);
    // Only PostgreSQL shows which transaction has written a row.
    const writer = kind === 'postgres' ? 'xmin::text' : '1';
    const rows = await query(`SELECT ${writer} AS writer FROM lock_fence WHERE token IN (${tokens.join()})`);
    expect(rows).toEqual(Array(16).fill(rows[0]));
  });

  it('ends its delay after 40 ms, or earlier for a short TTL', async () => {
    const { clock, delayedCall } = await setUp(POOL_SIZE);
    for (const [ttlMs, delayMs] of [
      [120_000, 40],
      [3_000, 30],
    ] as const) {
      const { outcome } = await delayedCall({ ttlMs });
      await clock.advance(delayMs - 1);
      expect(clock.armed).toBeGreaterThan(0);
      await clock.advance(1);
      expect(await outcome).toBe('ran');
    }
  });

  it('ends its delay when the pool has caught up', async () => {
    const { clock, delayedCall } = await setUp(POOL_SIZE);
    const { outcome } = await delayedCall();
    await finish();
    await clock.advance(5);
    expect(await outcome).toBe('ran');
  });

  it('is not delayed with a waitMs of 0', async () => {
    const { call, tokens } = await setUp(POOL_SIZE);
    await call({ waitMs: 0 });
    expect(tokens).toHaveLength(1);
    expect(timers.setTimeout).not.toHaveBeenCalled();
  });

  it('ends its delay on an abort or a shutdown, and the work does not start', async () => {
    const { locks, delayedCall, tokens } = await setUp(POOL_SIZE);
    const controller = new AbortController();
    const aborted = await delayedCall({ signal: controller.signal });
    controller.abort('the client has left');
    expect(await aborted.outcome).toBe('the client has left');

    const shutDown = await delayedCall();
    const closed = locks.close(60_000);
    expect(await shutDown.outcome).toMatchObject({ code: 'SHUTTING_DOWN' });
    expect(tokens).toEqual([]);
    await finish();
    await closed;
  });
}
