import { IdempotencyService } from 'nestjs-distributed-lock';

import { until } from '../../../support/eventually.js';
import { GRACE_MS, ManualCluster, Replica, TTL_MS } from './manual-cluster.js';
import { isRecord, LAYERS, lockKeysOf, nestings, type Cell, type Entry, type Level } from './nested-app.js';

interface Scene {
  readonly cluster: ManualCluster;
  /** The replica whose calls are parked when the fault strikes. */
  readonly victim: Replica;
  readonly other: Replica;
}

interface Fault {
  readonly parksAt: Level;
  strike(scene: Scene): Promise<unknown>;
  /** The outcome that the caller gets. Absent if the call never returns. */
  readonly reported?: (cell: Cell, entry: Entry) => string;
  /** Whether the other replica must repeat a scheduled run. */
  readonly repeatsTick?: true;
  readonly needsLock?: true;
  readonly maxHoldMs?: number;
}

const forcedRelease = (position: 0 | -1): Fault => ({
  parksAt: 'inner',
  needsLock: true,
  reported: () => 'unknown',
  async strike({ cluster, victim, other }) {
    victim.parksAt = undefined;
    for (const cell of cluster.cells) {
      const key = lockKeysOf(cell).at(position)!;
      const { holder } = await other.locks.show(key);
      await other.locks.forceRelease(key, { token: holder!.token!, reason: 'hangs' });
    }
    await cluster.clock.advance(TTL_MS); // Nested calls are spared during their first TTL.
  },
});

/** In a scheduled run, an idempotent call waits one lease longer, which outlasts the fault. */
const unlessOutwaited: Fault['reported'] = ({ inner }, entry) =>
  entry === 'cron' && isRecord(inner) ? 'paid' : 'unknown';

const FAULTS: Record<string, Fault> = {
  'a busy inner call': {
    parksAt: 'outer',
    reported: unlessOutwaited,
    async strike({ cluster, victim, other }) {
      other.parksAt = 'inner';
      const rivals = cluster.cells.map((cell) => other.call(cell, 'inner'));
      await other.parked();
      victim.proceed();
      await cluster.clock.advance(500);
      other.proceed();
      await Promise.all(rivals);
    },
  },
  'an error': {
    parksAt: 'inner',
    reported: () => 'failed',
    strike: async ({ victim }) => victim.proceed(new Error('failed')),
  },
  'a shutdown': {
    parksAt: 'outer',
    reported: () => 'paid',
    async strike({ cluster, victim }) {
      const closed = victim.app.close();
      await cluster.clock.advance(GRACE_MS - 1);
      victim.proceed();
      await closed;
    },
  },
  'a shutdown that outlasts the grace period': {
    parksAt: 'outer',
    repeatsTick: true,
    reported: () => 'unknown',
    async strike({ cluster, victim }) {
      const { graceOver } = victim.locks.runtime.lifecycle;
      const closed = victim.app.close();
      while (!graceOver.aborted) await cluster.clock.advance(GRACE_MS);
      victim.proceed();
      await cluster.settle(closed);
    },
  },
  'a crash': {
    parksAt: 'inner',
    repeatsTick: true,
    async strike({ cluster, victim }) {
      victim.isConnected = false;
      victim.openTransactions = 0;
      await cluster.clock.advance(TTL_MS);
    },
  },
  'a lost lease': {
    parksAt: 'inner',
    // A record can still be completed after its lease has expired, until another attempt takes it over.
    reported: (cell) => (lockKeysOf(cell).length > 0 ? 'unknown' : 'paid'),
    async strike({ cluster, victim }) {
      await cluster.clock.advance(0); // A standby is now waiting, and does not race for the expired records.
      cluster.clock.block(TTL_MS);
      victim.proceed();
    },
  },
  'a forced release of the outermost lock': forcedRelease(0),
  'a forced release of the innermost lock': forcedRelease(-1),
  maxHoldMs: {
    parksAt: 'inner',
    needsLock: true,
    maxHoldMs: TTL_MS,
    reported: () => 'unknown',
    async strike({ cluster, victim }) {
      victim.parksAt = undefined;
      await cluster.clock.advance(TTL_MS);
    },
  },
  'a store outage': {
    parksAt: 'outer',
    reported: unlessOutwaited,
    async strike({ cluster, victim }) {
      victim.isConnected = false;
      victim.proceed();
      await cluster.clock.advance(3_000);
      victim.isConnected = true;
    },
  },
};

/** Crosses every nesting with every fault. */
export function testNestings(entry: Entry) {
  let cluster: ManualCluster;
  afterEach(() => cluster.close());

  it.each(Object.entries(FAULTS))('survives %s', async (name, fault) => {
    const cells = nestings(LAYERS).filter((cell) => !fault.needsLock || lockKeysOf(cell).length > 0);
    const failing = (holds: (cell: Cell) => boolean) =>
      cells.filter((cell) => !holds(cell)).map(({ id }) => id);
    cluster = new ManualCluster(cells, entry);
    const [victim, other] = [new Replica(cluster), new Replica(cluster)];
    victim.parksAt = fault.parksAt;
    await victim.boot(fault.maxHoldMs);
    victim.start();
    await victim.parked();
    await other.boot();
    if (entry === 'cron') other.start();

    await fault.strike({ cluster, victim, other });
    await cluster.clock.advance(TTL_MS / 2);

    // The reported outcome is true, and no acknowledged work is missing.
    if (entry === 'route' && fault.reported)
      await until('all responses arrived', () => victim.results.size === cells.length, 10_000);
    const reported = cells.map((cell) => [cell.id, victim.results.get(cell)]);
    expect(reported).toEqual(cells.map((cell) => [cell.id, fault.reported?.(cell, entry)]));
    const isComplete = (cell: Cell) =>
      cluster.count(cell, 'outer', 'committed') > 0 && cluster.count(cell, 'inner', 'committed') > 0;
    expect(failing((cell) => victim.results.get(cell) !== 'paid' || isComplete(cell))).toEqual([]);
    const mustRepeat = entry === 'cron' && fault.repeatsTick;
    const mustNotRepeat = entry === 'cron' && name === 'a shutdown';
    expect(failing((cell) => (other.results.has(cell) ? !mustNotRepeat : !mustRepeat))).toEqual([]);

    // Nothing stays held, so a retry succeeds without waiting.
    expect(victim.openTransactions).toBe(0);
    for (const cell of cells) {
      const keys = [...lockKeysOf(cell), ...(entry === 'cron' ? [`${cell.id}-entry`] : [])];
      for (const key of keys) expect([key, await cluster.store.look!(key, 1_000)]).toEqual([key, null]);
      for (const key of [`${cell.id}-outer`, `${cell.id}-inner`])
        expect([key, (await other.app.get(IdempotencyService).inspect(key))?.state]).not.toEqual([
          key,
          'running',
        ]);
    }
    const inUse = [...victim.locks.overview().held, ...other.locks.overview().waiting];
    expect(inUse.filter(({ key }) => !(entry === 'leader' && key.endsWith('-entry')))).toEqual([]);
    expect(await Promise.all(cells.map((cell) => other.pay(cell)))).toEqual(cells.map(() => 'paid'));
    expect(failing(isComplete)).toEqual([]);

    // A transaction commits once. An idempotent body is repeated only after its own error, or with the consent of onCrash.
    for (const level of ['outer', 'inner'] as const) {
      expect(
        failing((cell) => cell[level] !== 'transactional' || cluster.count(cell, level, 'committed') === 1),
      ).toEqual([]);
      const unasked = (cell: Cell) =>
        cluster.count(cell, level, 'started') - cluster.count(cell, level, 'onCrash');
      expect(
        failing((cell) => !isRecord(cell[level]) || unasked(cell) === (name === 'an error' ? 2 : 1)),
      ).toEqual([]);
    }
  });
}
