import { randomBytes } from 'node:crypto';

import { createLockTablesSql, dropLockTablesSql, sqlIdempotencyStore } from 'nestjs-distributed-lock/sql';
import { createLockTables, dropLockTables, typeormIdempotencyStore } from 'nestjs-distributed-lock/typeorm';

import { describeOnDatabases, describeOnEachDatabase } from '../../support/databases.js';
import { runCommand } from '../../support/processes/command-line.js';
import { claimOn, done, LONG_MS, newId, settle, take, TIMEOUT_MS } from '../../support/record-steps.js';
import { startProxy } from '../../support/servers/tcp-proxy.js';
import { urlOf } from './application-pool.js';

const JOURNAL = 'idempotency_record_journal';
const ONLY = { only: 'journal' } as const;
const space = randomBytes(16).toString('base64url');
const cleanups: (() => Promise<unknown>)[] = [];

const writeOf = (id: string, terms = {}) => ({
  id,
  fence: 7,
  version: 1,
  isOpen: true,
  body: 'card 4242',
  forMs: LONG_MS,
  ...terms,
});

function closedLater<Store extends { close(): Promise<void> }>(store: Store) {
  cleanups.push(() => store.close());
  return store;
}

async function migrated(start: Parameters<Parameters<typeof describeOnEachDatabase>[1]>[0]) {
  const database = await start();
  cleanups.push(() => database.stop());
  const raw = await database.connect();
  await createLockTables(raw);
  const storeWith = (source = {}, table?: string) =>
    closedLater(typeormIdempotencyStore({ dataSource: database.source(source), table }));
  const has = (table: string) =>
    raw.query(`SELECT 1 FROM ${table}`).then(
      () => true,
      () => false,
    );
  return { database, raw, storeWith, has };
}

afterEach(async () => {
  for (const cleanup of cleanups.splice(0).reverse()) await cleanup();
});

describeOnEachDatabase('the table of the journal', (start) => {
  it('is neither needed nor created without steps, and is created by open() with synchronize', async () => {
    const { storeWith, has } = await migrated(start);
    const store = storeWith({ synchronize: true });
    await store.open?.();
    const claim = claimOn(newId());
    await take(store, claim);
    await settle(store, claim, done('1'));
    expect(await store.journal!.get(space, claim.id, TIMEOUT_MS)).toBeNull();
    expect(await store.purge(10, TIMEOUT_MS)).toBe(0);
    expect(await has(JOURNAL)).toBe(false);

    await Promise.all([store.journal!.open(), storeWith({ synchronize: true }).journal!.open()]);
    expect(await has(JOURNAL)).toBe(true);
  });

  it('has a migration step of its own, which the error and doctor name', async () => {
    const { database, raw, storeWith, has } = await migrated(start);
    const journal = storeWith().journal!;
    const step = "createLockTables(runner, { only: 'journal' })";
    await expect(journal.open()).rejects.toMatchObject({
      code: 'LOCK_CONFIG_INVALID',
      message: expect.stringContaining(step),
    });
    const diagnosis = await runCommand(['doctor'], urlOf(database));
    expect(diagnosis).toMatchObject({
      code: 0,
      said: expect.stringMatching(/all is well\.\nNote: .*Only attempt\.step\(\) needs it/),
    });
    expect(diagnosis.said).toContain(step);

    const runner = raw.createQueryRunner();
    await createLockTables(runner, ONLY);
    await journal.open();
    await journal.put(space, writeOf('a'), TIMEOUT_MS);
    await createLockTables(runner, ONLY);
    expect((await runCommand(['doctor'], urlOf(database))).said).toMatch(/all is well\.\n(?!.*journal)/s);
    expect(await storeWith().journal!.get(space, 'a', TIMEOUT_MS)).toMatchObject({ body: 'card 4242' });

    await dropLockTables(runner, ONLY);
    await runner.release();
    expect([await has(JOURNAL), await has('idempotency_record'), await has('lock_fence')]).toEqual([
      false,
      true,
      true,
    ]);
    await expect(journal.get(space, 'a', TIMEOUT_MS)).rejects.toThrow(JOURNAL);
  });

  it('is named after a record table with the longest name', async () => {
    const { raw, storeWith, has } = await migrated(start);
    const recordTable = 'r'.repeat(50);
    const journal = storeWith({}, recordTable).journal!;
    await expect(journal.open()).rejects.toThrow(`{ only: 'journal', recordTable: '${recordTable}' }`);
    await createLockTables(raw, { ...ONLY, recordTable });
    await journal.open();
    expect([await has(`${recordTable}_journal`), await has(JOURNAL)]).toEqual([true, false]);
  });

  it('rejects a table without its primary key', async () => {
    const { raw, storeWith } = await migrated(start);
    await createLockTables(raw, { ...ONLY, recordTable: 'model' });
    await raw.query(`CREATE TABLE ${JOURNAL} AS SELECT * FROM model_journal`);
    await expect(storeWith().journal!.open()).rejects.toMatchObject({ code: 'LOCK_CONFIG_INVALID' });
  });

  it('keeps no body of a finished call, and is purged in batches by a process without steps', async () => {
    const { raw, storeWith } = await migrated(start);
    await createLockTables(raw, ONLY);
    const journal = storeWith().journal!;
    await journal.open();
    const ids = ['a', 'b', 'c', 'd', 'e', 'open'];
    for (const id of ids) await journal.put(space, writeOf(id, { forMs: Infinity }), TIMEOUT_MS);
    for (const id of ids.slice(0, 5))
      await journal.put(space, writeOf(id, { version: 2, isOpen: false, forMs: 0 }), TIMEOUT_MS);
    expect(await raw.query(`SELECT id FROM ${JOURNAL} WHERE body <> ''`)).toEqual([{ id: `${space}:open` }]);

    const purger = storeWith();
    const purge = () => purger.purge(3, TIMEOUT_MS);
    expect([await purge(), await purge(), await purge()]).toEqual([3, 2, 0]);
    expect(await raw.query(`SELECT id FROM ${JOURNAL}`)).toEqual([{ id: `${space}:open` }]);
  });

  it('takes the writes of three replicas beside sweeps and purges, and fails none', async () => {
    const { database, raw } = await migrated(start);
    await createLockTables(raw, ONLY);
    const stores = [1, 2, 3].map(() => closedLater(sqlIdempotencyStore({ database: urlOf(database) })));
    for (const store of stores) await store.journal!.open();
    const call = async (id: string, nr: number) => {
      const bodies = [];
      for (let round = 0; round < 3; round += 1)
        for (const version of [0, 1, 2]) {
          const write = writeOf(id, {
            fence: 7 + round,
            version,
            isOpen: version < 2,
            body: `${version}`,
            forMs: 0,
          });
          bodies.push((await stores[(nr + round) % 3]!.journal!.put(space, write, TIMEOUT_MS)).body);
        }
      return bodies.join('');
    };
    let isRunning = true;
    const chores = stores.map(async (store) => {
      while (isRunning) {
        await store.journal!.takeDue(space, 10, 0, TIMEOUT_MS);
        await store.purge(20, TIMEOUT_MS);
        await new Promise((resolve) => setTimeout(resolve, 5));
      }
    });
    const calls = Promise.all(Array.from({ length: 60 }, (_, nr) => call(newId(), nr)));
    const [bodies] = await Promise.all([calls.finally(() => (isRunning = false)), ...chores]);
    expect(new Set(bodies)).toEqual(new Set(['012012012']));
    expect(await stores[0]!.journal!.count(space, 0, TIMEOUT_MS)).toBe(0);
  });
});

describeOnDatabases(['postgres', 'mariadb', 'mysql'], 'the requests of the journal', (start, _, kind) => {
  it('are one for a write or an empty sweep, and concurrent writes share theirs', async () => {
    const { database, raw, storeWith } = await migrated(start);
    await createLockTables(raw, ONLY);
    const direct = new URL(database.place);
    let requests = 0;
    const proxy = await startProxy(Number(direct.port), () => (requests += 1));
    cleanups.push(() => proxy.stop());
    const journal = storeWith({ url: Object.assign(direct, { port: proxy.port }).href }).journal!;
    const requestsOf = async (work: () => Promise<unknown>) => {
      requests = 0;
      await work();
      return requests;
    };
    const put = (id: string, terms = {}) => journal.put(space, writeOf(id, terms), TIMEOUT_MS);
    const putMany = () => Promise.all(Array.from({ length: 8 }, () => put(newId())));
    await journal.open();
    await putMany(); // the first batch asks for the version of the server, or prepares its statement

    expect({
      first: await requestsOf(() => put('a')),
      next: await requestsOf(() => put('a', { version: 2 })),
      closing: await requestsOf(() => put('a', { version: 3, isOpen: false, forMs: 0 })),
      reopening: await requestsOf(() => put('a', { fence: 8 })),
      sweep: await requestsOf(() => journal.takeDue(space, 10, LONG_MS, TIMEOUT_MS)),
      many: await requestsOf(putMany),
    }).toEqual({ first: 1, next: 1, closing: 1, reopening: 1, sweep: 1, many: kind === 'mysql' ? 3 : 1 });
  });
});

describe('the SQL of the journal', () => {
  it('is printed by the command schema, and is no part of the other tables', async () => {
    expect([...createLockTablesSql('postgres'), ...dropLockTablesSql('postgres')].join()).not.toContain(
      'journal',
    );
    expect((await runCommand(['schema', 'postgres', '--schema', 'pay'])).said).toContain(
      `CREATE TABLE IF NOT EXISTS "pay"."${JOURNAL}"`,
    );
    expect((await runCommand(['schema', 'sqlite', '--down'])).said).toContain(
      `DROP TABLE IF EXISTS "${JOURNAL}"`,
    );
  });

  it.each([
    { only: 'journals' },
    { only: true },
    { recordTable: 'records' },
    { ...ONLY, recordTable: 'a b' },
  ])('drops nothing for the options %j', (options) => {
    expect(() => dropLockTablesSql('postgres', options as never)).toThrow(
      expect.objectContaining({ code: 'LOCK_CONFIG_INVALID' }),
    );
  });
});
