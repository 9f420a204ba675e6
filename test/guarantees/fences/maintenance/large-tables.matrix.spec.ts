/* Runs each task on tables of two sizes, and counts the rows that the server reads. */
import { createHash } from 'node:crypto';

import { IdempotencyService, LockService } from 'nestjs-distributed-lock';
import { DataSource } from 'typeorm';

import { describeOnDatabases, type TestDatabase } from '../../../support/databases.js';
import { eventually, until } from '../../../support/eventually.js';
import { rowsReadBy } from '../../../support/rows-read.js';
import {
  type Application,
  boot,
  createTables,
  dueFloorSql,
  manual,
  Payments,
  runSql,
} from './application.js';

/** A task that needs only a few rows may read this many from each table, whatever its size. */
const FEW_ROWS = 100;
const CRASHED_CALLS = 4;
const SPACE = createHash('sha256').update('shop').digest('base64url').slice(0, 22);

/** Gives each table `size` rows with random ids. A third of the library's rows have expired. */
async function fill(database: TestDatabase, size: number): Promise<void> {
  const isPostgres = database.dialect === 'postgres';
  const id = 'md5(concat(seq))';
  const micros = `CASE WHEN seq % 3 = 0 THEN 1 ELSE ${(Date.now() + 3_600_000) * 1_000} END`;
  const expiry = isPostgres ? { expires_at: `to_timestamp(${micros} / 1e6)` } : { expires_at_us: micros };
  const tables = {
    lock_lease: { key: id, token: micros, ...expiry },
    lock_fence: { key: id, store_id: `'${database.dialect}:default'`, token: micros, owner_id: id },
    idempotency_record: {
      id: `rpad(${id}, 43, '0')`,
      state: `CASE WHEN seq % ${size / CRASHED_CALLS} = 1 THEN 'abandoned' ELSE 'done' END`,
      fence: 1,
      attempt: 1,
      taken_over: 0,
      fingerprint: id,
      label: "'pay'",
      ...expiry,
    },
    idempotency_record_journal: {
      id,
      space: `'${SPACE}'`,
      fence: 1,
      version: 1,
      body: id,
      expires_at_us: micros,
    },
    wallet: { id, cents: 100 },
    withdrawal: {
      id,
      subjectId: id,
      requestId: id,
      fingerprint: id,
      status: "'SUCCEEDED'",
      createdAtMs: 1,
      finishedAtMs: 1,
      cents: 1,
    },
    task: { id, kind: "'receipt'", done: 'seq > 2' },
    video: { id: 'seq', status: `CASE WHEN seq = ${size} THEN 'READY' ELSE 'DONE' END` },
  };
  const { driver } = database.source();
  const statements = Object.entries(tables).flatMap(([table, row]) => {
    const columns = Object.keys(row).map((name) => driver.escape(name));
    const insert = `INSERT INTO ${table} (${columns.join()}) SELECT ${Object.values(row).join()}`;
    return isPostgres
      ? [`${insert} FROM generate_series(1, ${size}) AS seq`, `ANALYZE ${table}`]
      : [`${insert} FROM seq_1_to_${size}`, `ANALYZE TABLE ${table}`];
  });
  await runSql(database, ...statements, dueFloorSql(database));
}

const SMALL_TASKS: Record<string, (application: Application) => Promise<void>> = {
  'the boot': async () => {},
  'a call with steps, and its replay': async ({ app }) => {
    expect([await app.get(Payments).pay('a'), await app.get(Payments).pay('a')]).toEqual(['a', 'a']);
  },
  'a fenced payment': async ({ app }) => {
    const subjectId = createHash('md5').update('1').digest('hex');
    const started = await app.get(manual.Withdrawals).start({ subjectId, requestId: 'a', cents: 1 });
    expect(started).toMatchObject({ status: 'PENDING' });
  },
  'a recovery sweep': async ({ app }) => {
    const { journals } = app.get(IdempotencyService);
    await journals.send(async (journal, space, timeoutMs) => {
      expect(space).toBe(SPACE);
      await journal.takeDue(space, 64, 5_000, timeoutMs);
    });
  },
  'the poller of pending payments': async ({ app }) => {
    const flow = app.get(manual.Withdrawals);
    await flow.mayHaveDueRows();
    await flow.takeDue(10);
    expect(await flow.problems()).toEqual([]);
  },
  'the outbox': async ({ app }) => {
    const receipt = jest.fn(async () => {});
    await manual.runTasks(app.get(DataSource).manager, { receipt });
    expect(receipt).toHaveBeenCalledTimes(2);
  },
  'the example of leaseBatch()': async ({ app }) => {
    const render = jest.fn();
    await manual.renderAll(app.get(DataSource).getRepository(manual.Video), render);
    expect(render).toHaveBeenCalledTimes(1);
  },
};

describeOnDatabases(['postgres', 'mariadb'], 'Work on large tables', (start, dialect) => {
  describe.each([3_000, 30_000])('with %i rows in each', (size) => {
    let database: TestDatabase;

    beforeAll(async () => {
      database = await start();
      await createTables(database);
      await fill(database, size);
      if (dialect === 'mysql') await runSql(database, 'SET GLOBAL userstat = ON');
    });
    afterAll(async () => {
      if (dialect === 'mysql') await runSql(database, 'SET GLOBAL userstat = DEFAULT');
      await database.stop();
    });

    /** Includes the boot and the shutdown. */
    const readsOf = (task: (application: Application) => Promise<unknown>) =>
      rowsReadBy(database, async () => {
        const application = await boot(database.place);
        await task(application).finally(() => application.app.close());
      });

    it.each(Object.entries(SMALL_TASKS))('reads only a few rows for %s', async (_, task) => {
      const reads = await readsOf(task);
      expect(Object.entries(reads).filter(([, rows]) => rows > FEW_ROWS)).toEqual([]);
    });

    it('reads each record once for the gauge of stopped calls, however often it is scraped', async () => {
      const { idempotency_record: records, ...others } = await readsOf(async ({ scrape }) => {
        await until('the job has a gauge', async () => /^\w+job\w+\{.*report/m.test(await scrape()));
        for (let count = 0; count < 5; count += 1) await scrape();
      });
      expect(records).toBeLessThan(size + FEW_ROWS);
      expect(Object.entries(others).filter(([, rows]) => rows > FEW_ROWS)).toEqual([]);
    });

    const scan = async ({ app }: Application): Promise<void> => {
      await app.get(Payments).pay('a'); // so that the scan gets a connection with our planner settings
      expect(await app.get(IdempotencyService).inspector.scan()).toHaveLength(CRASHED_CALLS);
    };

    it('reads each record once in a scan', async () => {
      const { idempotency_record: records } = await readsOf(scan);
      expect(records).toBeGreaterThanOrEqual(size);
      expect(records).toBeLessThan(size + FEW_ROWS);
    });

    if (dialect === 'postgres')
      it('scans without the index, which would cost a random read for each record', async () => {
        const fetched = async (): Promise<number> => {
          const sql = "SELECT idx_tup_fetch FROM pg_stat_user_tables WHERE relname = 'idempotency_record'";
          const [row] = (await runSql(database, sql)) as [{ idx_tup_fetch: string }];
          return Number(row.idx_tup_fetch);
        };
        const before = await fetched();
        await readsOf(scan);
        expect((await fetched()) - before).toBeLessThan(FEW_ROWS);
      });
    else
      it('scans in statements of a limited size, so that none times out', async () => {
        const { idempotency_record: records } = await readsOf(({ app }) =>
          app.get(IdempotencyService).store.scan!(60_000)[Symbol.asyncIterator]().next(),
        );
        expect(records).toBeLessThan(5_000 + FEW_ROWS);
      });

    it('reads each expired record and journal entry a few times in a purge, and no others', async () => {
      const expired = size / 3;
      const purge = ({ app }: Application) => app.get(IdempotencyService).purge(app.get(LockService));
      const first = await readsOf((application) =>
        expect(purge(application)).resolves.toBeGreaterThanOrEqual(2 * expired),
      );
      expect(Object.entries(first).filter(([, rows]) => rows > 3 * expired + FEW_ROWS)).toEqual([]);
      const second = await readsOf((application) => expect(purge(application)).resolves.toBe(0));
      expect(Object.entries(second).filter(([, rows]) => rows > FEW_ROWS)).toEqual([]);
    });

    it('reads each lease and fence a few times in a purge', async () => {
      const key = database.source().driver.escape('key');
      const [{ last }] = (await runSql(
        database,
        `SELECT max(${key}) AS last FROM lock_lease WHERE token = 1`,
      )) as [{ last: unknown }];
      const oldRows = (where: string): string =>
        `SELECT token FROM lock_lease WHERE ${where} UNION ALL SELECT token FROM lock_fence WHERE ${where}`;
      const reads = await readsOf(async ({ app, startPurges }) => {
        await startPurges();
        await eventually(async () =>
          expect(await app.get(DataSource).query(oldRows(`${key} = '${String(last)}'`))).toEqual([]),
        );
      });
      expect(await runSql(database, oldRows('token = 1'))).toEqual([]);
      expect(Object.entries(reads).filter(([, rows]) => rows > 4 * size)).toEqual([]);
    });
  });
});
