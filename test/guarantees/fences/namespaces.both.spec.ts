/* One namespace and one key at a time may fence a table, because other locks do not exclude its own. */
import { LockService, memoryStore } from 'nestjs-distributed-lock';
import { FencedDatabase, pgAdapter } from 'nestjs-distributed-lock/orm';
import { unfenced } from 'nestjs-distributed-lock/typeorm';
import pg from 'pg';
import { DataSource } from 'typeorm';

import { reportOn } from '../../../libs/distributed-lock/src/operations/cli/audit.js';
import { describeOnDatabases, describeOnEachDatabase, type TestDatabase } from '../../support/databases.js';
import { leaveToMatrix } from '../../support/suites.js';
import { API, REJECTED, testClaims, WORKER } from './claims/contract.js';
import { type Layer, Programs } from './claims/programs.js';
import { adapterOn, guardOn, sqlBank } from './claims/sql-bank.js';

function useBank(start: () => Promise<TestDatabase>, layerOn: (database: TestDatabase) => Layer) {
  const place = {} as { database: TestDatabase; bank: Awaited<ReturnType<typeof sqlBank>> };
  beforeAll(async () => {
    place.database = await start();
    place.bank = await sqlBank(place.database, layerOn(place.database));
  });
  afterAll(() => place.database.stop());
  const programs = new Programs(() => place.bank);
  testClaims(programs, () => place.bank);

  it('sends three statements at the first boot, one at a boot just after it, and none for a call', async () => {
    await programs.boot(API);
    expect(programs.statements.splice(0)).toEqual(['read', 'write', 'read']);
    await (await programs.boot(API)).deposit();
    expect(programs.statements).toEqual(['read']);
  });

  it('leaves the highest token of the table to the fences', async () => {
    await programs.boot(API);
    const [row] = await place.bank.admin.query<{ top: unknown }[]>(
      'SELECT max(token) AS top FROM lock_fence',
    );
    expect(Number(row?.top)).toBeLessThanOrEqual(1);
  });
  return { place, programs };
}

describeOnEachDatabase("The claim of TypeORM's guard", (start, dialect) => {
  if (dialect !== 'sqlite') leaveToMatrix();
  const { place, programs } = useBank(start, guardOn);

  it.each(['credit:<id>', `${'long-'.repeat(20)}:<id>`])('fails the boot with the key %s', async (key) => {
    await programs.boot(API);
    await expect(programs.boot({ ...API, key })).rejects.toThrow(
      /the table (\w+\.)?account, with .* the key "account:<>".*Use its key/,
    );
  });

  it('allows another property name, and equal keys for another table', async () => {
    const running = [
      await programs.boot(API),
      await programs.boot({ ...API, key: 'account:<accountId>' }),
      await programs.boot({ ...WORKER, layer: guardOn(place.database, 'login') }),
    ];
    await programs.pass(20_000);
    for (const { deposit } of running) await deposit();
    expect([await place.bank.balance(), ...running.map(({ waitedMs }) => waitedMs)]).toEqual([2, 0, 0, 0]);
  });

  it('names the fix for a program that only reads, which then leaves the table to the writer', async () => {
    const reader = { namespace: 'reports' };
    await programs.boot(reader);
    await expect(programs.boot(API)).rejects.toThrow(/only reads the table, set readOnly: true/);
    await programs.stopAll();
    const layer = guardOn(place.database, 'account', { readOnly: true });
    const reports = await programs.boot({ ...reader, layer });
    await (await programs.boot(API)).deposit();
    await expect(reports.deposit()).rejects.toMatchObject({ code: 'UNFENCED_WRITE' });
    expect([await place.bank.balance(), await place.bank.claimants()]).toEqual([1, ['api|account:<>']]);
  });

  it('only warns in observing mode, and claims nothing', async () => {
    const layer = guardOn(place.database, 'account', { mode: 'observe' });
    await (await programs.boot({ ...WORKER, layer })).deposit();
    expect(await place.bank.claimants()).toEqual([]);
    await programs.boot(API);
    await (
      await programs.boot({ namespace: `observer-${place.database.place.slice(-12)}`, layer })
    ).deposit();
    expect(programs.logged).toContainEqual(expect.stringMatching(/TABLE_CLAIMED.*"api".*"observer-/));
    expect(await place.bank.claimants()).toEqual(['api|account:<>']);
  });

  it('is not read again by a guard that observes', async () => {
    await programs.boot({ ...API, layer: guardOn(place.database, 'account', { mode: 'observe' }) });
    programs.statements = [];
    await programs.pass(20_000, 4_000);
    expect(programs.statements).toEqual([]);
  });

  it('does not fail the audit of a guard that observes', async () => {
    await programs.boot(API);
    const layer = guardOn(place.database, 'account', { mode: 'observe' });
    const { text } = await programs.waitFor(reportOn(programs.rootOf({ ...WORKER, layer })));
    expect(text).not.toContain('A running program has claimed');
  });

  it('is checked before a received token raises the fence', async () => {
    const idle = await programs.boot(API);
    await programs.pass(660_000, 60_000);
    await (await programs.boot(WORKER)).deposit();
    const accepting = idle.app.get(LockService).acceptToken({ key: 'account:1', token: 7 });
    await expect(programs.waitFor(accepting)).rejects.toMatchObject(REJECTED);
    expect(await place.bank.admin.query('SELECT token FROM lock_fence WHERE token = 7')).toEqual([]);
  });

  it('is checked at the first statement with fenceOnAcquire: false', async () => {
    const layer = guardOn(place.database, 'account', { fenceOnAcquire: false });
    const idle = await programs.boot({ ...API, layer });
    await programs.pass(660_000, 60_000);
    await (await programs.boot(WORKER)).deposit();
    await idle.hold(() => Promise.resolve());
    await expect(idle.deposit()).rejects.toMatchObject(REJECTED);
  });

  it("is renewed in a tenant's database only while the tenant locks", async () => {
    const layer = guardOn(place.database, 'account', { tenant: 'acme' });
    const api = await programs.boot({ ...API, tenant: () => 'acme', layer });
    await api.deposit();
    programs.statements = [];
    await programs.pass(20_000);
    expect(programs.statements).toEqual([]);
    expect((await programs.boot({ ...WORKER, tenant: () => 'acme', layer })).waitedMs).toBe(0);
  });

  it("is renewed in a tenant's database between two short locks", async () => {
    const layer = guardOn(place.database, 'account', { tenant: 'acme' });
    const api = await programs.boot({ ...API, tenant: () => 'acme', layer });
    await api.deposit();
    programs.statements = [];
    await programs.pass(2_000);
    await api.deposit();
    await programs.pass(2_000);
    expect(programs.statements).toEqual(['read', 'write']);
  });

  it('lets a merged program write a row of the other namespace once its higher token is reset', async () => {
    const reset = `UPDATE account SET ${place.bank.admin.driver.escape('lockToken')} =`;
    await place.bank.admin.query(`${reset} ${Number.MAX_SAFE_INTEGER}`);
    const api = await programs.boot(API);
    await expect(api.deposit()).rejects.toMatchObject({ code: 'FENCED_OUT' });
    await unfenced('merge', () => api.app.get(DataSource).query(`${reset} 0`));
    await api.deposit();
    expect(await place.bank.balance()).toBe(1);
  });
});

describeOnDatabases(['postgres', 'mariadb', 'mysql'], 'The claim of a FencedDatabase', (start, dialect) => {
  leaveToMatrix();
  const { place, programs } = useBank(start, adapterOn);

  it.each([
    ['after', true],
    ['before', false],
  ])("fails the boot of another namespace with TypeORM's guard %s it", async (_, isFirst) => {
    const layers = [adapterOn(place.database), guardOn(place.database)];
    const [first, second] = isFirst ? layers : layers.reverse();
    await programs.boot({ ...API, layer: first });
    await expect(programs.boot({ ...WORKER, layer: second })).rejects.toThrow(/claimed the keys account:<>/);
    expect((await programs.boot({ ...API, layer: second })).waitedMs).toBe(0);
  });

  if (dialect !== 'postgres') return;

  it('is made at the first lock without a boot', async () => {
    const locks = new LockService({ stores: { default: memoryStore() }, ...API });
    const pool = new pg.Pool({ connectionString: place.database.place });
    const keys = ['account:<id>'];
    const db = new FencedDatabase({
      adapter: pgAdapter(pool),
      database: pool,
      keys,
      unguardedKeys: keys,
      locks,
    });
    await locks.withLock('account:1', () => undefined);
    await Promise.all([db.close(), pool.end(), locks.close()]);
    expect(await place.bank.claimants()).toEqual(['api|account:<>']);
  });
});
