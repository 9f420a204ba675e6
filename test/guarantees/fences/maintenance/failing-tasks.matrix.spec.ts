/* Revokes privileges from a running application, and reads its log and the report of `doctor`. */
import { randomUUID } from 'node:crypto';

import { IdempotencyService, LockService } from 'nestjs-distributed-lock';
import { ManualClock } from 'nestjs-distributed-lock/testing';
import { typeormStore } from 'nestjs-distributed-lock/typeorm';

import { warningsIn } from '../../../../libs/distributed-lock/test/spied-warnings.js';
import { describeOnDatabases, type TestDatabase } from '../../../support/databases.js';
import { eventually } from '../../../support/eventually.js';
import { Opened } from '../../../support/opened.js';
import { elsewhere } from '../../../support/owners.js';
import { runCommand } from '../../../support/processes/command-line.js';
import { databaseAt } from '../../../support/store-places.js';
import { boot, createTables, dueFloorSql, runSql } from './application.js';

const HOUR_MS = 3_600_000;
const TABLES = [
  'lock_lease',
  'lock_process',
  'lock_fence',
  'idempotency_record',
  'idempotency_record_journal',
];

describeOnDatabases(['postgres'], 'Background work', (start) => {
  const opened = new Opened();
  let database: TestDatabase;
  let user: string;
  let url: string;

  beforeEach(async () => {
    database = opened.server(await start());
    user = `app_${randomUUID().slice(0, 8)}`;
    url = Object.assign(new URL(database.place), { username: user }).href;
    await createTables(database);
    await runSql(
      database,
      `CREATE ROLE ${user} LOGIN`,
      `GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO ${user}`,
      "INSERT INTO lock_lease VALUES ('old', NULL, 1, to_timestamp(0))",
      "INSERT INTO lock_fence VALUES ('old', 'postgres:default', 1, '')",
      dueFloorSql(database),
    );
    opened.atEnd(() => runSql(database, `DROP OWNED BY ${user}`, `DROP ROLE ${user}`));
  });

  const revoke = (privilege: string, table: string) =>
    runSql(database, `REVOKE ${privilege} ON ${table} FROM ${user}`);
  const denial = (task: string, table: string) =>
    expect.stringMatching(`The ${task} has failed: permission denied for table ${table}\\.`);

  async function running(options?: Parameters<typeof boot>[1]) {
    const application = await boot(url, options);
    let closing: Promise<void> | undefined;
    const close = () => (closing ??= application.app.close());
    opened.atEnd(close);
    return { ...application, close, warnings: () => warningsIn(application.warn, 'BACKGROUND_TASK_FAILED') };
  }

  it.each([
    ['purge of old leases', 'lock_lease'],
    ['purge of old fences', 'lock_fence'],
    ['purge of expired records', 'idempotency_record'],
  ])('warns when the %s fails, and locks still work', async (task, table) => {
    await revoke('DELETE', table);
    const { startPurges, warnings } = await running({ idempotency: { purgeEveryMs: 100 } });
    await startPurges();
    await eventually(() => expect(warnings()).toEqual([denial(task, table)]));
  });

  it('warns when the purge of process reports fails, and still publishes them', async () => {
    const { warnings } = await running();
    await revoke('DELETE', 'lock_process');
    const { board } = opened.store(typeormStore({ dataSource: databaseAt(url) }));
    for (let i = 0; i < 60; i += 1) await board!.post({ id: 'a', text: '{}', keepForMs: 1 }, 30_000);
    expect(warnings()).toEqual([denial('purge of old process reports', 'lock_process')]);
  });

  it('warns when the fence of a long hold cannot be exempted from the purge', async () => {
    const { app, warnings } = await running();
    const timers = jest.spyOn(globalThis, 'setTimeout');
    opened.atEnd(() => timers.mockRestore());
    await app.get(LockService).withLock('wallet:long', { maxHoldMs: Infinity }, async () => {
      await elsewhere(() => revoke('SELECT', 'lock_fence'));
      for (const [work] of timers.mock.calls.filter(([, delayMs]) => delayMs === HOUR_MS)) work();
      const task = "exemption of a held lock's fence from the purge";
      await eventually(() => expect(warnings()).toEqual([denial(task, 'lock_fence')]));
    });
  });

  it('warns when the recovery sweep keeps failing', async () => {
    const clock = new ManualClock();
    const { app, warnings } = await running({ clock });
    let failures = 0;
    app
      .get(IdempotencyService)
      .subscribe(({ type }) => void (type === 'store-unanswered' && (failures += 1)));
    await revoke('UPDATE', 'idempotency_record_journal');
    while (clock.monotonicMs() < 30_000) {
      const before = failures;
      // The clock must stand still while a sweep waits for the server, or that sweep could time out.
      clock.block(5_000);
      await clock.advance(0);
      await eventually(() => expect(failures).toBeGreaterThan(before));
    }
    expect(warnings()).toEqual([denial('search for calls to recover', 'idempotency_record_journal')]);
  });

  it.each([
    ['update of the gauges of overdue calls', 'idempotency_record_journal'],
    ['update of the gauges of jobs', 'lock_lease'],
  ])('warns when the %s keeps failing', async (task, table) => {
    const clock = new ManualClock();
    const { app, scrape, warnings } = await running({ clock });
    app.get(IdempotencyService).sweeps.stop();
    await revoke('SELECT', table);
    await scrape();
    expect(warnings()).toEqual([]);
    await clock.advance(15_000);
    await scrape();
    expect(warnings()).toEqual([denial(task, table)]);
  });

  it('is silent with the documented privileges', async () => {
    const { startPurges, scrape, warnings, close } = await running({ idempotency: { purgeEveryMs: 100 } });
    await startPurges();
    await scrape();
    const old = 'SELECT key FROM lock_lease WHERE token = 1 UNION SELECT key FROM lock_fence WHERE token = 1';
    await eventually(async () => expect(await runSql(database, old)).toEqual([]));
    await close();
    expect(warnings()).toEqual([]);
  });

  it('is silent if another replica inserts the first floor at the same time', async () => {
    await runSql(database, 'DELETE FROM lock_fence');
    const { startPurges, warnings } = await running();
    const sessions = (where: string) =>
      runSql(database, `SELECT pid FROM pg_stat_activity WHERE usename = '${user}' AND ${where}`) as Promise<
        { pid: number }[]
      >;
    const replica = await database.connect();
    const purgePid = await replica.transaction(async (manager) => {
      await manager.query(dueFloorSql(database));
      await elsewhere(startPurges);
      return eventually(async () => (await sessions("wait_event = 'transactionid'"))[0]!.pid);
    });
    await eventually(async () => expect(await sessions(`pid = ${purgePid}`)).toEqual([]));
    expect(warnings()).toEqual([]);
  });

  it('is silent if the purges fail during a shutdown', async () => {
    await runSql(
      database,
      'CREATE FUNCTION stall() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM pg_sleep(60); END $$',
      ...['lock_lease', 'lock_fence'].map(
        (table) =>
          `CREATE TRIGGER stall BEFORE DELETE ON ${table} FOR EACH ROW WHEN (old.token = 1) EXECUTE FUNCTION stall()`,
      ),
    );
    const { startPurges, warnings, close } = await running();
    await startPurges();
    const stalled = `FROM pg_stat_activity WHERE usename = '${user}' AND wait_event = 'PgSleep'`;
    await eventually(async () => expect(await runSql(database, `SELECT 1 ${stalled}`)).toHaveLength(2));
    await close();
    await runSql(database, `SELECT pg_terminate_backend(pid) ${stalled}`);
    await eventually(async () => expect(await runSql(database, `SELECT 1 ${stalled}`)).toEqual([]));
    expect(warnings()).toEqual([]);
  });

  it.each([
    ['--store', TABLES],
    ['--fence', ['lock_fence', 'idempotency_record']],
    ['--idempotency-store', ['idempotency_record', 'idempotency_record_journal']],
  ])('lets doctor name each table of %s that cannot be purged', async (flag, tables) => {
    await revoke('DELETE', TABLES.join());
    const { code, said } = await runCommand(['doctor', flag, url], database.place);
    expect(said.match(/(?<=denies this user DELETE on )\w+/g)).toEqual(tables);
    expect(code).toBe(1);
  });
});
