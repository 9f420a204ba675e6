// A slow database gets little extra work from the search for stale sessions.
import pg from 'pg';

import { describeOnDatabases } from '../../../support/databases.js';
import { until } from '../../../support/eventually.js';
import { Owners } from '../../../support/owners.js';
import { untilSessionsWait } from '../../../support/waiting-sessions.js';

const CALLS = 8;

describeOnDatabases(['postgres'], 'The search for blockers', (start) => {
  let owners: Owners;
  let sent: jest.SpyInstance;

  beforeEach(async () => {
    owners = await Owners.on(await start());
    sent = jest.spyOn(pg.Client.prototype, 'query');
  });
  afterEach(() => (sent.mockRestore(), owners.stop()));

  const count = (part: string) => sent.mock.calls.filter(([sql]) => String(sql).includes(part)).length;

  async function runCalls(sql: string, options: Parameters<Owners['add']>[0] = {}) {
    const { locks, dataSource } = await owners.add(options);
    const call = (id: number) =>
      locks.withLock(`invoice:${id}`, { ttlMs: 120_000 }, () => dataSource.query(sql));
    await Promise.all(Array.from({ length: CALLS }, (_, id) => call(id)));
  }

  it('skips statements that are only slow', async () => {
    await runCalls('SELECT pg_sleep(1)');
    expect(count('pg_blocking_pids')).toBe(0);
  });

  it('skips statements that wait for an idle transaction of no predecessor', async () => {
    const { dataSource } = await owners.add({ plain: true });
    const lock = 'SELECT pg_advisory_xact_lock(1)';
    const { calls } = await dataSource.transaction(async (manager) => {
      await manager.query(lock);
      const waiting = runCalls(lock, { idleLimitMs: 1 });
      await untilSessionsWait('postgres', dataSource, CALLS);
      sent.mockClear();
      await until('it has looked three times', () => count('pg_stat_activity') >= 3);
      return { calls: waiting };
    });
    await calls;
    expect(count('pg_blocking_pids')).toBe(0);
  });
});
