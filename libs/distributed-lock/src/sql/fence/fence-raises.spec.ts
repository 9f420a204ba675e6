import { lockBench, settled } from '../../../test/lock-bench.js';
import type { Lease } from '../../core/index.js';
import { chainingStores, changesAfterClaim } from '../batch/index.js';
import type { OwnSession, SqlDatabase } from '../connections/connection.js';
import type { OwnConnections } from '../connections/own-connections.js';
import { FenceRaises } from './fence-raises.js';
import { FenceRows } from './fence-rows.js';

/** A lock store and a fence in one PostgreSQL database, which accepts each raise. */
async function sharedDatabase() {
  const { locks, store } = lockBench();
  let batches = 0;
  const session = {
    async query(sql: string): Promise<unknown> {
      if (!sql.startsWith('WITH')) return [{ identity: 'one database', now_micros: Date.now() * 1_000 }];
      batches += 1;
      return [{ results_0: [{ n: 0, ok: true }] }];
    },
  } as OwnSession;
  const own = { poolSize: 1, run: (_ms: number, work: (one: OwnSession) => unknown) => work(session) };
  const database = { dialect: 'postgres' } as SqlDatabase;
  const rows = new FenceRows(database, () => true);
  const raises = new FenceRaises(database, own as OwnConnections, rows, () => undefined);
  chainingStores.set(Object.assign(store, { tokenOrder: 'log' }), own as OwnConnections);

  function grant(key: string, ownerId: string): void {
    const claim = { key, ownerId, ttlMs: 1_000 };
    raises.attachTo(claim, 'default');
    changesAfterClaim.get(claim)?.read([{ ok: true }]);
  }
  async function acquire(key: string): Promise<Lease> {
    const lease = await locks.acquire(key);
    grant(lease.qualifiedKey, lease.ownerId);
    return lease;
  }
  async function statementsToRaise(lease: Lease): Promise<number> {
    batches = 0;
    expect(await raises.raise(lease, 60_000, () => Promise.resolve(false))).toBe(true);
    await lease.release();
    return batches;
  }
  await statementsToRaise(await locks.acquire('first'));
  await settled();
  return { rows, grant, acquire, statementsToRaise };
}

describe('A fence in the database of its lock store', () => {
  it('is raised with the grant', async () => {
    const { acquire, statementsToRaise } = await sharedDatabase();

    expect(await statementsToRaise(await acquire('a'))).toBe(0);
  });

  it('is raised by itself while the purge floor is not known', async () => {
    const { rows, acquire, statementsToRaise } = await sharedDatabase();
    rows.purge.forgetFloors();

    expect(await statementsToRaise(await acquire('a'))).toBe(1);
  });

  it('is raised again after 10,000 unused grants, which are not kept in memory', async () => {
    const { grant, acquire, statementsToRaise } = await sharedDatabase();
    const lease = await acquire('a');
    for (let count = 0; count < 10_000; count++) grant('unused', `owner ${count}`);

    expect(await statementsToRaise(lease)).toBe(1);
  });
});
