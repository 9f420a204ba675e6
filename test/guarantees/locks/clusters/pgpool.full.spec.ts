// The README's `book()` behind a real Pgpool-II. Its standby lags for as long as a test pauses the replay.

import type { DataSource } from 'typeorm';

import type { LockEvent } from 'nestjs-distributed-lock';

import { until } from '../../../support/eventually.js';
import { Opened } from '../../../support/opened.js';
import {
  describeWithServers,
  type PgpoolSettings,
  startPgpool,
  startPostgres,
  type TestServer,
} from '../../../support/servers/index.js';
import { databaseAt } from '../../../support/store-places.js';
import {
  adapterWarnings,
  audit,
  boot,
  bootWarnings,
  doctor,
  Loan,
  migrate,
  OLD_READ,
  openLoan,
  tenantWarnings,
  totalsOf,
} from './loans.js';

/** With equal weights, chance decides whether a connection reads from the standby. With these, each one does. */
const READS_ON_STANDBY = { backend_weight0: 0 };
/** The check of each write must hold where the boot lets a proxy pass. */
const ALLOWED = { guard: { replicaReads: 'allow' } } as const;
const BOOTS = 20;
const PAYMENTS = 20;
const ADVICE = expect.stringMatching(/leads to several servers.* set load_balance_mode = off\./);
const REJECTED = { code: 'LOCK_CONFIG_INVALID', message: ADVICE };

describeWithServers(['postgres', 'pgpool'], 'Behind Pgpool-II with a lagging standby', () => {
  const opened = new Opened();
  let primary: TestServer;
  let standby: TestServer;
  let admin: DataSource;
  let replay: DataSource;
  let loans = 0;

  beforeAll(async () => {
    primary = await startPostgres();
    admin = await migrate(primary.url);
    standby = await startPostgres({ standbyOf: primary.port });
    replay = await databaseAt(standby.url, { poolSize: 1 }).initialize();
  });
  afterEach(() => catchUp());
  afterAll(async () => {
    await Promise.all([admin.destroy(), replay.destroy()]);
    await Promise.all([standby.stop(), primary.stop()]);
  });

  async function pgpool(settings: PgpoolSettings, backends = [primary, standby]): Promise<string> {
    return opened.server(await startPgpool(backends, settings)).url;
  }

  async function catchUp(): Promise<void> {
    await replay.query('SELECT pg_wal_replay_resume()');
    const [{ lsn }] = await admin.query<[{ lsn: string }]>('SELECT pg_current_wal_lsn() AS lsn');
    const sql = 'SELECT 1 WHERE pg_last_wal_replay_lsn() >= $1';
    await until(
      'the standby has caught up',
      async () => (await replay.query<unknown[]>(sql, [lsn])).length > 0,
    );
  }

  async function pauseReplay(): Promise<void> {
    await catchUp();
    await replay.query('SELECT pg_wal_replay_pause()');
    const sql = "SELECT 1 WHERE pg_get_wal_replay_pause_state() = 'paused'";
    await until('the replay has paused', async () => (await replay.query<unknown[]>(sql)).length > 0);
  }

  /** The standby has this loan, and none of its later versions. */
  async function laggingLoan(): Promise<string> {
    const id = `loan-${++loans}`;
    await openLoan(admin, id);
    await pauseReplay();
    return id;
  }

  it('rejects a payment after an old read, and its retry books once', async () => {
    const app = await boot(opened, await pgpool(READS_ON_STANDBY), ALLOWED);
    const id = await laggingLoan();
    await app.book(id, 'first', 1);
    await expect(app.book(id, 'second', 10)).rejects.toMatchObject(OLD_READ);
    expect(await totalsOf(admin, id)).toEqual({ paid: 1, booked: 1 });
    await catchUp();
    await app.book(id, 'second', 10);
    await app.book(id, 'second', 10);
    expect(await totalsOf(admin, id)).toEqual({ paid: 11, booked: 11 });
  });

  it('loses no confirmed payment of two replicas with equal weights, while the lag comes and goes', async () => {
    const url = await pgpool({});
    const apps = [await boot(opened, url, ALLOWED), await boot(opened, url, ALLOWED)];
    const id = await laggingLoan();
    const unconfirmed = new Set(Array.from({ length: PAYMENTS }, (_, payment) => payment));
    const book = (payment: number) =>
      apps[payment % 2]!.book(id, `payment-${payment}`, 1).then(() => unconfirmed.delete(payment));
    // The first write of each round follows a current read.
    for (let round = 0; round < PAYMENTS && unconfirmed.size > 0; round++) {
      const outcomes = await Promise.allSettled([...unconfirmed].slice(0, 4).map(book));
      const errors = outcomes
        .filter((one) => one.status === 'rejected')
        .map(({ reason }) => reason as unknown);
      expect(errors).toMatchObject(errors.map(() => OLD_READ));
      const confirmed = PAYMENTS - unconfirmed.size;
      expect(await totalsOf(admin, id)).toEqual({ paid: confirmed, booked: confirmed });
      await pauseReplay();
    }
    expect(unconfirmed.size).toBe(0);
  });

  it.each([
    ['no fence', false],
    ['an earlier fence', true],
  ])('names an old read if an unchanged save() finds %s on the standby', async (_, wasLocked) => {
    const app = await boot(opened, await pgpool(READS_ON_STANDBY), ALLOWED);
    const id = await laggingLoan();
    if (wasLocked) await app.book(id, 'first', 1).then(pauseReplay);
    const events: LockEvent[] = [];
    app.locks.events.subscribe((event) => events.push(event));
    const { manager } = app.dataSource;
    const saving = app.locks.withLock(`loan:${id}`, async () =>
      manager.save(await manager.findOneByOrFail(Loan, { id })),
    );
    await expect(saving).rejects.toMatchObject(OLD_READ);
    expect(events.filter(({ type }) => type === 'stale-write-refused')).toMatchObject([
      { reason: 'old-read', successor: null },
    ]);
  });

  it.each([
    ['load_balance_mode', 'off'],
    ['database_redirect_preference_list', 'postgres:primary'],
  ])('fails no call and is silent with %s = %s', async (name, value) => {
    const url = await pgpool({ ...READS_ON_STANDBY, [name]: value });
    const apps = [await boot(opened, url), await boot(opened, url)];
    const id = await laggingLoan();
    const book = (app: (typeof apps)[number], replica: number) =>
      Array.from({ length: 5 }, (_, payment) => app.book(id, `${replica}-${payment}`, 1));
    await Promise.all(apps.flatMap(book));
    expect(await totalsOf(admin, id)).toEqual({ paid: 10, booked: 10 });
    expect(apps.flatMap(({ warnings }) => warnings)).toEqual([]);
    expect(await adapterWarnings(opened, url)).toEqual([]);
    expect(await doctor(url)).toEqual({ code: 0, notes: [] });
  });

  it('fails the boot and the audit of a guard, and is otherwise reported', async () => {
    const url = await pgpool(READS_ON_STANDBY);
    await expect(boot(opened, url)).rejects.toMatchObject(REJECTED);
    expect(await audit(url)).toMatchObject({ isFine: false, text: ADVICE });
    expect(await bootWarnings(opened, url, ALLOWED)).toEqual([ADVICE]);
    expect(await bootWarnings(opened, url, { guard: { mode: 'observe' } })).toEqual([ADVICE]);
    expect(await adapterWarnings(opened, url)).toEqual([ADVICE]);
    expect(await doctor(url)).toEqual({ code: 0, notes: [ADVICE] });
  });

  it('rejects the first call of each tenant', async () => {
    const url = await pgpool(READS_ON_STANDBY);
    for (const tenant of ['acme', 'globex'])
      await expect(tenantWarnings(opened, url, tenant)).rejects.toMatchObject(REJECTED);
  });

  // The dice of Pgpool-II cannot be seeded. A boot misses the standby once in 2,000 times, so two misses are allowed.
  it.each(['first', 'last'])(
    'fails the boot with equal weights, if the primary is its %s server',
    async (place) => {
      const url = await pgpool({}, place === 'first' ? [primary, standby] : [standby, primary]);
      let misses = 0;
      const failures: unknown[] = [];
      for (let boots = 0; boots < BOOTS; boots++)
        await bootWarnings(opened, url).then(
          () => misses++,
          (error: unknown) => failures.push(error),
        );
      expect(failures).toMatchObject(failures.map(() => REJECTED));
      expect(misses).toBeLessThanOrEqual(2);
    },
  );
});
