/*
 * Crosses each data layer with each way from `tx` to its connection. A cell is one way under one condition. The cells in
 * OPEN must break the promise, and all others must keep it. An unhandled error fails its test, as anywhere in Jest.
 */
import { setImmediate as nextIteration } from 'node:timers/promises';

import { type Lease, LockService, memoryStore } from 'nestjs-distributed-lock';
import { createLockTables } from 'nestjs-distributed-lock/typeorm';
import type { DataSource } from 'typeorm';

import type { DatabaseKind, TestDatabase } from '../../support/databases.js';
import { until } from '../../support/eventually.js';
import { gate, urlOf } from '../bank.js';
import { drain, type Handle, type Reader, update, type Writer } from './drivers.js';
import { LAYERS, type OpenLayer, POOL_SIZE } from './layers.js';

const LATER = 'writes after the next owner';
const LOOPING = 'writes in a loop';
const BESIDE = 'writes in a branch beside one that has thrown';
const INSIDE = 'takes its lock inside the transaction';
const DECLINING = 'writes in a branch after a business error';

/** docs/adr/0037 lists these cells too. The adapter without a guard stands for any code that has the real connection. */
const OPEN: Readonly<Record<string, readonly string[]>> = {
  'TypeORM: connect(), query()': [BESIDE, INSIDE, DECLINING],
  'an adapter without a guard: query()': [INSIDE, DECLINING],
};

const DECLINED = new Error('declined');
/** More than the buffers of the streams and sockets hold, so that a reader which stops leaves a statement running. */
const ENTRIES = 1_500;
/** With TypeORM, the next owner waits as long as the stale one keeps its raw connection busy. */
const MOST_LATE_WRITES = 200;
const HANG_LIMIT_MS = 30_000;

/** Resolves with 'ok', with the code or message of the error, or with 'hangs'. */
async function outcomeOf(call: PromiseLike<unknown>): Promise<string> {
  let timer: NodeJS.Timeout | undefined;
  const hangs = new Promise<string>((resolve) => (timer = setTimeout(resolve, HANG_LIMIT_MS, 'hangs')));
  const ended = call.then(
    () => 'ok',
    (error: Error & { code?: string }) => error.code ?? error.message,
  );
  return Promise.race([ended, hangs]).finally(() => clearTimeout(timer));
}

async function createTables(admin: DataSource, kind: DatabaseKind): Promise<void> {
  const rows = (row: (n: number) => string) => Array.from({ length: ENTRIES }, (_, n) => row(n + 1)).join();
  await createLockTables(admin);
  for (const sql of [
    'CREATE TABLE account (id int PRIMARY KEY, balance int NOT NULL)',
    `INSERT INTO account VALUES ${rows((n) => `(${-n}, 0)`)}`,
    'CREATE TABLE entry (id int PRIMARY KEY, note text NOT NULL)',
    `INSERT INTO entry VALUES ${rows((n) => `(${n}, repeat('x', 200))`)}`,
    // A rollback undoes neither a sequence nor a row of MyISAM, so they can tell which session has run a transaction.
    ...(kind === 'postgres'
      ? [
          'CREATE SEQUENCE last_session',
          'CREATE TABLE posting (id int, balance int)',
          `CREATE FUNCTION post() RETURNS trigger LANGUAGE plpgsql AS
            'BEGIN UPDATE account SET balance = NEW.balance WHERE id = NEW.id; RETURN NEW; END'`,
          'CREATE TRIGGER post BEFORE INSERT ON posting FOR EACH ROW EXECUTE FUNCTION post()',
        ]
      : ['CREATE TABLE last_session (id bigint) ENGINE = MyISAM', 'INSERT INTO last_session VALUES (0)']),
  ])
    await admin.query(sql);
}

/** One layer on one database. */
class Scene {
  static #lastId = 0;
  readonly #store = memoryStore();
  readonly locks = new LockService({
    stores: { default: this.#store },
    defaults: { ttlMs: 120_000, waitMs: HANG_LIMIT_MS },
  });
  layer!: OpenLayer;

  constructor(
    private readonly admin: DataSource,
    private readonly kind: DatabaseKind,
  ) {}

  async account() {
    const id = (Scene.#lastId += 1);
    await this.admin.query(`INSERT INTO account VALUES (${id}, 0)`);
    const balance = async (): Promise<number> =>
      (await this.admin.query(`SELECT balance FROM account WHERE id = ${id}`))[0].balance;
    return { id, key: `account:${id}`, balance };
  }

  fenced(key: string, work: (tx: Handle, lease: Lease) => Promise<unknown>): Promise<unknown> {
    return this.locks.withLock(key, (lease) => this.layer.fenced((tx) => work(tx, lease)));
  }

  /** Ends the lease in the store, and lets its owner notice that. */
  async lose(lease: Lease): Promise<void> {
    await this.#store.release({ key: lease.qualifiedKey, ownerId: lease.ownerId, keepForMs: 0 }, 5_000);
    await expect(lease.extend(120_000)).rejects.toMatchObject({ code: 'LEASE_LOST' });
  }

  /** The next owner adds 100. */
  succeed({ id, key }: { id: number; key: string }): Promise<string> {
    const credit = `UPDATE account SET balance = balance + 100 WHERE id = ${id}`;
    return outcomeOf(this.fenced(key, async (tx) => await this.layer.execute(tx, credit)));
  }

  /** Each connection of the pool serves a transaction, all at the same time. */
  async usePool(): Promise<string> {
    const accounts = await Promise.all(Array.from({ length: POOL_SIZE }, () => this.account()));
    const allInside = gate();
    let inside = 0;
    const credit = ({ id, key }: (typeof accounts)[number]) =>
      this.fenced(key, async (tx) => {
        await this.layer.execute(tx, update(id, 1));
        if ((inside += 1) === POOL_SIZE) allInside.open();
        await allInside.opened;
      });
    return outcomeOf(Promise.all(accounts.map(credit))).finally(allInside.open);
  }

  /** Resolves with a function that tells whether the session of `tx` still exists. */
  async sessionOf(tx: Handle): Promise<() => Promise<boolean>> {
    const [note, read, find] =
      this.kind === 'postgres'
        ? [
            "DO 'BEGIN PERFORM setval(''last_session'', pg_backend_pid()); END'",
            'SELECT last_value AS id FROM last_session',
            'SELECT 1 FROM pg_stat_activity WHERE pid =',
          ]
        : [
            'UPDATE last_session SET id = CONNECTION_ID()',
            'SELECT id FROM last_session',
            'SELECT 1 FROM information_schema.processlist WHERE id =',
          ];
    await this.layer.execute(tx, note);
    const [{ id }] = await this.admin.query(read);
    return async () => (await this.admin.query(`${find} ${id}`)).length > 0;
  }
}

/** The work loses its lock, and tries to set the balance to 7. */
async function writeStale(scene: Scene, writer: Writer, condition: string) {
  const account = await scene.account();
  const [started, lost, succeeded, threw] = [gate(), gate(), gate(), gate()];
  let lease!: Lease;
  let branch!: Promise<unknown>;
  let isOver = false;
  const call = outcomeOf(
    scene.fenced(account.key, async (tx, held) => {
      lease = held;
      const write = await writer(tx, account.id);
      await write(7);
      const loop = async () => {
        for (let late = 0; !isOver && late < MOST_LATE_WRITES; late += Number(lease.signal.aborted))
          await write(7).then(() => nextIteration());
      };
      branch = condition === LOOPING ? loop() : succeeded.opened.then(() => write(7));
      started.open();
      await Promise.all([branch, condition === BESIDE && lost.opened.then(() => lease.assertHeld())]);
    }),
  ).finally(threw.open);
  expect(await Promise.race([started.opened, call])).toBeUndefined();
  await scene.lose(lease);
  lost.open();
  if (condition === BESIDE) await threw.opened;
  const successor = await scene.succeed(account);
  isOver = true;
  succeeded.open();
  const hangs = (await outcomeOf(branch)) === 'hangs';
  expect({ successor, hangs, caller: await call }).toEqual({
    successor: 'ok',
    hangs: false,
    caller: 'LEASE_LOST',
  });
  expect(await scene.usePool()).toBe('ok');
  return (await account.balance()) === 100;
}

/** One branch of the work throws, and another one tries to set the balance to 7 after the next owner. */
async function writeAfterError(scene: Scene, writer: Writer) {
  const account = await scene.account();
  const succeeded = gate();
  let branch!: Promise<unknown>;
  const call = scene.fenced(account.key, async (tx) => {
    const write = await writer(tx, account.id);
    branch = succeeded.opened.then(() => write(7));
    await Promise.all([branch, Promise.reject(DECLINED)]);
  });
  await expect(call).rejects.toBe(DECLINED);
  expect(await scene.succeed(account)).toBe('ok');
  succeeded.open();
  expect(await outcomeOf(branch)).not.toBe('hangs');
  return (await account.balance()) === 100;
}

/** Two deposits of 1. The second one reads as soon as it gets the lock. */
async function depositTwice(scene: Scene, writer: Writer) {
  const { locks, layer } = scene;
  const { id, key, balance } = await scene.account();
  const [written, mayCommit] = [gate(), gate()];
  const first = layer.outer(async (tx) => {
    const write = await writer(tx, id);
    await locks.withLock(key, async () => await write((await balance()) + 1));
    written.open();
    await mayCommit.opened;
  });
  await Promise.race([written.opened, first]);
  const early = await locks.tryAcquire(key);
  const readEarly = early ? await balance() : undefined;
  mayCommit.open();
  await first;
  await early?.release();
  await scene.fenced(
    key,
    async (tx) => await layer.execute(tx, update(id, (readEarly ?? (await balance())) + 1)),
  );
  return (await balance()) === 2;
}

/** Runs the program in the ORM's own transaction and in a fenced one. */
async function bothWays(
  scene: Scene,
  program: (tx: Handle, id: number, seen: unknown[]) => Promise<unknown>,
) {
  const run = async (isFenced: boolean) => {
    const { id, key, balance } = await scene.account();
    const seen: unknown[] = [];
    const work = (tx: Handle) => program(tx, id, seen);
    const outcome = await outcomeOf(isFenced ? scene.fenced(key, work) : scene.layer.own(work));
    return { outcome, seen: JSON.stringify(seen), balance: await balance() };
  };
  return { own: await run(false), fenced: await run(true) };
}

function describeWriter(scene: () => Scene, cell: string, writer: Writer): void {
  const conditions: [string, () => Promise<boolean>][] = [
    ...[LATER, LOOPING, BESIDE].map((one): [string, () => Promise<boolean>] => [
      one,
      () => writeStale(scene(), writer, one),
    ]),
    [INSIDE, () => depositTwice(scene(), writer)],
    [DECLINING, () => writeAfterError(scene(), writer)],
  ];
  for (const [condition, keepsBalance] of conditions) {
    const isOpen = OPEN[cell]?.includes(condition) ?? false;
    it(`${isOpen ? 'is known to lose an update' : 'keeps the balance right'} if the work ${condition}`, async () => {
      expect(await keepsBalance()).toBe(!isOpen);
    });
  }

  it.each([
    ['commits', () => undefined, { outcome: 'ok', balance: 7 }],
    ['rolls back', () => Promise.reject(DECLINED), { outcome: 'declined', balance: 0 }],
  ])("%s as in the ORM's own transaction", async (_name, end, expected) => {
    const { own, fenced } = await bothWays(scene(), async (tx, id) => {
      const write = await writer(tx, id);
      await write(7);
      await end();
    });
    expect(fenced).toEqual(own);
    expect(fenced).toMatchObject(expected);
  });
}

function describeReader(scene: () => Scene, reader: Reader, terminatesSessions: boolean): void {
  it.each([
    ['reads all rows', Infinity, { outcome: 'ok', balance: 7 }],
    ['stops early', 5, { outcome: 'ok', balance: 7 }],
    ['throws', 5, { outcome: 'declined', balance: 0 }],
  ])("behaves as in the ORM's own transaction if the reader %s", async (manner, count, expected) => {
    const { own, fenced } = await bothWays(scene(), async (tx, id, seen) => {
      for await (const row of reader(tx)) {
        if (seen.push(row) < count) continue;
        if (manner === 'throws') throw DECLINED;
        break;
      }
      await scene().layer.execute(tx, update(id, 7));
    });
    expect(fenced).toEqual(own);
    expect(fenced).toMatchObject(expected);
    expect(JSON.parse(fenced.seen).length).toBeGreaterThanOrEqual(5);
  });

  // Where no session can be terminated, a waiting reader keeps its row locks: see docs/adr/0037.
  const waiting = terminatesSessions ? ['and the reader waits for the next owner'] : [];
  it.each(['before the first row', 'between two rows', ...waiting])(
    'commits nothing and frees everything if the lock is lost %s',
    async (moment) => {
      const account = await scene().account();
      const [paused, resumed] = [gate(), gate()];
      let lease!: Lease;
      let reading!: Promise<unknown>;
      const read = async (tx: Handle) => {
        if (moment === 'before the first row') {
          paused.open();
          await resumed.opened;
          return drain(reader(tx));
        }
        for await (const row of reader(tx)) {
          void row;
          paused.open();
          await resumed.opened;
        }
        return undefined;
      };
      const call = outcomeOf(
        scene().fenced(account.key, async (tx, held) => {
          lease = held;
          await scene().layer.execute(tx, update(account.id, 7));
          await (reading = read(tx));
        }),
      );
      expect(await Promise.race([paused.opened, call])).toBeUndefined();
      await scene().lose(lease);
      if (moment === 'between two rows') resumed.open();
      const successor = await scene().succeed(account);
      resumed.open();
      expect({ successor, caller: await call }).toEqual({ successor: 'ok', caller: 'LEASE_LOST' });
      expect(await outcomeOf(reading)).not.toBe('hangs');
      expect([await scene().usePool(), await account.balance()]).toEqual(['ok', 100]);
    },
  );
}

function describeConnection(scene: () => Scene): void {
  it('is closed if the lock is lost while the work runs', async () => {
    const { key } = await scene().account();
    let hasEnded = false;
    const call = scene().fenced(key, async (tx, lease) => {
      const exists = await scene().sessionOf(tx);
      await scene().lose(lease);
      await until('the session has ended', async () => (hasEnded = !(await exists())), HANG_LIMIT_MS);
    });
    await expect(call).rejects.toMatchObject({ code: 'LEASE_LOST' });
    expect([hasEnded, await scene().usePool()]).toEqual([true, 'ok']);
  });

  it.each<[string, string, (cleanUp: () => unknown) => Promise<unknown>]>([
    ['a commit', 'ok', () => Promise.resolve()],
    ['a rollback', 'declined', () => Promise.reject(DECLINED)],
    [
      'a business error in a nested call, while the outer work cleans up',
      'declined',
      (cleanUp) =>
        scene()
          .layer.fenced(() => Promise.reject(DECLINED))
          .finally(cleanUp),
    ],
  ])('is kept after %s', async (_name, expected, end) => {
    const { key } = await scene().account();
    let exists!: () => Promise<boolean>;
    // The clean-up needs the whole pool, so it ends only after the rollback.
    const started = gate();
    const cleanedUp = started.opened.then(() => scene().usePool());
    const call = scene().fenced(key, async (tx) => {
      exists = await scene().sessionOf(tx);
      await end(() => (started.open(), cleanedUp));
    });
    const outcome = await outcomeOf(call).finally(started.open);
    expect([outcome, await cleanedUp, await exists()]).toEqual([expected, 'ok', true]);
  });
}

export function describeLayers(
  start: () => Promise<TestDatabase>,
  kind: DatabaseKind,
  names: string[],
  { isBehindPooler = false } = {},
): void {
  let database: TestDatabase;
  let admin: DataSource;
  beforeAll(async () => {
    database = await start();
    admin = await database.connect();
    await createTables(admin, kind);
  });
  afterAll(async () => {
    await admin.destroy();
    await database.stop();
  });

  describe.each(names.filter((name) => LAYERS[name]!.runsOn(kind)))('with %s', (name) => {
    const { writers, readers = {} } = LAYERS[name]!.ways(kind);
    let current: Scene;
    const scene = () => current;
    beforeAll(async () => {
      current = new Scene(admin, kind);
      current.layer = await LAYERS[name]!.open(urlOf(database), kind, current.locks);
    });
    afterAll(async () => {
      await current.locks.close(0);
      await current.layer.close();
    });

    if (name !== 'TypeORM') describe('the connection', () => describeConnection(scene));
    for (const [way, writer] of Object.entries(writers))
      describe(`a write through ${way}`, () => describeWriter(scene, `${name}: ${way}`, writer));
    for (const [way, reader] of Object.entries(readers))
      describe(`a read through ${way}`, () =>
        describeReader(scene, reader, kind === 'postgres' && !isBehindPooler));
  });
}
