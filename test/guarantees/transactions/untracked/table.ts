// Crosses the real transaction of a SQL library with `@Locked` and `@Idempotent`, and applies each advice of the warning.
import { AsyncResource } from 'node:async_hooks';
import { randomUUID } from 'node:crypto';
import { setTimeout as sleep } from 'node:timers/promises';

import { FencedDatabase, type TransactionAdapter } from 'nestjs-distributed-lock/orm';
import { createLockTablesSql } from 'nestjs-distributed-lock/typeorm';
import type { DataSource } from 'typeorm';

import { describeOnDatabases, type TestDatabase } from '../../../support/databases.js';
import { deferred } from '../../../support/deferred.js';
import {
  type Application,
  cleanups,
  eightTimes,
  nothing,
  REJECTION,
  type Setup,
  startApplication,
  warnings,
} from './application.js';

export interface Client<Tx = unknown> {
  readonly root: unknown;
  begin(work: (tx: Tx) => Promise<void>): Promise<unknown>;
  read(tx: Tx): Promise<number>;
  write(tx: Tx, balance: number): PromiseLike<unknown>;
  /** Runs `work` with a savepoint, fork or view of `tx`. */
  derive?(tx: Tx, work: (inner: unknown) => Promise<void>): Promise<unknown>;
  /** Empties an identity map. Otherwise the adapter rejects a later lock, with this advice. */
  clear?(tx: Tx): Promise<void>;
  repositoryOf?(tx: Tx): unknown;
  adapter?(): TransactionAdapter<Tx>;
  close(): unknown;
}

export interface Row {
  readonly library: string;
  /** Whether only a transaction that is itself an argument rejects the call. In an object, it causes a warning. */
  readonly needsArgument?: boolean;
  /** Whether the transaction is also found in the async context. */
  readonly isAmbient?: boolean;
  /** Whether a finished transaction looks like an open one. */
  readonly hidesEnd?: boolean;
  /** What the warning must name, so that the transaction can stay outside. */
  readonly tracker?: string;
  connect(database: TestDatabase): Promise<Client>;
}

export const typed = <Tx>(client: Client<Tx>): Client => client;
export const READ = 'SELECT balance FROM account';
export const writeSql = (balance: number) => `UPDATE account SET balance = ${balance}`;

/** Creates a database with one account, which is emptied before each test. */
export function useAccount(start: () => Promise<TestDatabase>) {
  const bank = {
    database: undefined as unknown as TestDatabase,
    admin: undefined as unknown as DataSource,
    balance: async (): Promise<number> => (await bank.admin.query(READ))[0].balance,
  };
  beforeAll(async () => {
    bank.database = await start();
    bank.admin = await bank.database.connect();
    await bank.admin.query('CREATE TABLE account AS SELECT 1 AS id, 0 AS balance');
    for (const sql of createLockTablesSql(bank.database.dialect)) await bank.admin.query(sql);
  });
  beforeEach(() => bank.admin.query(writeSql(0)));
  afterAll(() => bank.database.stop());
  return bank;
}

export function describeLibraries(rows: Readonly<Record<string, Row>>): void {
  describeOnDatabases(['postgres'], 'a call inside a transaction', (start) => {
    const bank = useAccount(start);
    describe.each(Object.entries(rows))('of %s', (_, row) => testLibrary(row, bank));
  });
}

const ROLLBACK = new Error('rollback');

function testLibrary(row: Row, bank: ReturnType<typeof useAccount>): void {
  let client: Client;
  beforeAll(async () => void (client = await row.connect(bank.database)));
  afterAll(() => client.close());

  const start = (setup?: Setup) => startApplication({ client: client.root, ...setup });
  const add = async (tx: unknown) => void (await client.write(tx, (await client.read(tx)) + 1));
  const report = (subject: string) =>
    expect.stringMatching(`${subject} .* of ${row.library} .*Move @.*${row.tracker ?? ''}.*outerTransaction`);
  const ways: [string, (tx: unknown) => unknown][] = [
    ['as an argument', (tx) => tx],
    ['in an options object', (transaction) => ({ transaction })],
  ];
  if (row.isAmbient) ways.push(['in the async context', nothing]);

  describe.each(ways)('%s', (way, pass) => {
    const isRejected = way === 'as an argument' || !row.needsArgument;

    it('loses an update with the option that ignores it', async () => {
      const { accounts } = await start({ outerTransaction: 'ignore' });
      const [released, hasRead] = [deferred(), deferred()];
      const first = client.begin(async (tx) => {
        await accounts.locked(pass(tx), () => add(tx));
        released.resolve();
        await hasRead.promise;
      });
      await Promise.race([first, released.promise]);
      await client.begin((tx) =>
        accounts.locked(pass(tx), async () => {
          const balance = await client.read(tx);
          hasRead.resolve();
          await first;
          await client.write(tx, balance + 1);
        }),
      );
      expect(await bank.balance()).toBe(1);
      expect(warnings()).toEqual([]);
    });

    it('replays a rolled-back write with the option that ignores it', async () => {
      const { accounts } = await start({ outerTransaction: 'ignore' });
      await rollBackAndRetry((end) =>
        client.begin((tx) => accounts.once(1, pass(tx), () => add(tx)).then(end)),
      );
      expect(await bank.balance()).toBe(0);
      expect(warnings()).toEqual([]);
    });

    it(isRejected ? 'is rejected' : 'only warns', async () => {
      const { accounts } = await start();
      const outcomes: unknown[] = [];
      await client.begin(async (tx) => {
        outcomes.push(await accounts.locked(pass(tx), () => add(tx)).catch((error: unknown) => error));
        outcomes.push(await accounts.once(1, pass(tx), () => add(tx)).catch((error: unknown) => error));
      });
      expect(outcomes).toMatchObject(isRejected ? [REJECTION, REJECTION] : [undefined, undefined]);
      expect(await bank.balance()).toBe(isRejected ? 0 : 2);
      expect(warnings()).toEqual([
        report('@Locked on Accounts.locked'),
        report('@Idempotent on Accounts.once'),
      ]);
    });
  });

  it('is found outside its async context, also through a repository in an object', async () => {
    const { accounts } = await start();
    await client.begin(
      AsyncResource.bind((tx: unknown) =>
        accounts.locked({ rows: client.repositoryOf?.(tx) ?? tx }, nothing).catch(nothing),
      ),
    );
    expect(warnings()).toEqual([report('@Locked on Accounts.locked')]);
  });

  it("accepts the root client beside another caller's transaction", async () => {
    const { accounts } = await start();
    const work = jest.fn();
    const begun = deferred();
    const call = begun.promise.then(() =>
      accounts.once(1, client.root, () => accounts.locked({ db: client.root }, work)),
    );
    await client.begin(() => {
      begun.resolve();
      return call;
    });
    expect([work.mock.calls.length, warnings()]).toEqual([1, []]);
  });

  it('accepts an event that carries a transaction after its rollback or COMMIT', async () => {
    const { accounts } = await start();
    const work = jest.fn();
    const later: (() => Promise<void>)[] = [];
    await rollBackAndRetry((end) =>
      client.begin((tx) => {
        later.push(
          AsyncResource.bind(() => accounts.once(randomUUID(), { tx }, () => accounts.locked({ tx }, work))),
        );
        return end();
      }),
    );
    for (const call of later) await call();
    expect([work.mock.calls.length, warnings().length]).toEqual([2, row.hidesEnd ? 2 : 0]);
  });

  /** Two replicas make eight deposits. Each is rolled back once, retried, and then sent again. */
  async function expectRightSum<Replica>(
    startReplica: (setup: Setup) => Promise<Replica>,
    deposit: (replica: Replica, id: number, end: () => Promise<void>) => Promise<unknown>,
  ) {
    const shared = { store: bank.database.place, namespace: randomUUID() };
    const [even, odd] = [await startReplica(shared), await startReplica(shared)];
    await eightTimes(async (id) => {
      await rollBackAndRetry((end) => deposit(id % 2 ? odd : even, id, end));
      await deposit(id % 2 ? even : odd, id, () => Promise.resolve());
    });
    expect([await bank.balance(), warnings()]).toEqual([8, []]);
  }

  it('adds up once the decorators are on the method that begins the transaction', () =>
    expectRightSum(start, ({ accounts }, id, end) =>
      accounts.once(id, null, () => accounts.locked(null, () => client.begin((tx) => add(tx).then(end)))),
    ));

  async function startTracked(setup?: Setup): Promise<Application & Pick<Client, 'begin'>> {
    if (!client.adapter) {
      const guarded = await row.connect(bank.database);
      cleanups.push(() => guarded.close());
      return {
        ...(await start({ ...setup, client: guarded.root, guard: {} })),
        begin: (work) => guarded.begin(work),
      };
    }
    // With MikroORM, a rollback of the caller's transaction counts as a crash of the call.
    const idempotency =
      row.library === 'MikroORM' ? ({ defaults: { onCrash: 'rerun' } } as const) : undefined;
    const app = await start({ ...setup, ...(idempotency && { idempotency }) });
    const db = new FencedDatabase({
      adapter: client.adapter(),
      database: bank.database.place,
      keys: ['account:<id>'],
      unguardedKeys: ['account:<id>'],
      locks: app.locks,
    });
    cleanups.push(() => db.close());
    await db.open();
    return {
      ...app,
      begin: (work) => db.transaction(work, { requireLock: false, isolation: 'READ COMMITTED' }),
    };
  }

  if (!row.tracker) return;

  it.each(ways)(`adds up with ${row.tracker}, %s`, (_, pass) =>
    expectRightSum(startTracked, ({ accounts, begin }, id, end) =>
      begin((tx) => accounts.once(id, pass(tx), () => accounts.locked(pass(tx), () => add(tx))).then(end)),
    ),
  );

  it(`adds up with ${row.tracker}, if the transaction has read the row before the lock`, () =>
    expectRightSum(startTracked, ({ accounts, begin }, id, end) =>
      begin(async (tx) => {
        await client.read(tx);
        await client.clear?.(tx);
        await accounts.once(id, tx, () => accounts.locked(tx, () => add(tx))).then(end);
      }),
    ));

  // MikroORM resumes a lock through its async context.
  if (row.library !== 'MikroORM')
    it('says that a transaction inside an object resumes no lock', async () => {
      const { accounts, locks, begin } = await startTracked();
      await begin(async (tx) => {
        await accounts.locked({ tx }, () => add(tx));
        await expect(
          locks.withLock('account:1', { transaction: { tx }, waitMs: 0 }, nothing),
        ).rejects.toThrow('Inside an object');
        await accounts.locked(tx, () => add(tx));
      });
      expect(await bank.balance()).toBe(2);
    });

  it('accepts a tracked transaction outside its async context, and its savepoints and views', async () => {
    const { accounts, begin } = await startTracked();
    const work = jest.fn();
    const call = (tx: unknown) => accounts.once(randomUUID(), tx, () => accounts.locked(tx, work));
    await begin(AsyncResource.bind(call));
    await begin(async (tx) => void (await (client.derive?.(tx, call) ?? call(tx))));
    expect([work.mock.calls.length, warnings()]).toEqual([2, []]);
  });
}

/** Calls `attempt` twice. It must await `end` in its transaction, which gives other writers time before COMMIT. */
async function rollBackAndRetry(attempt: (end: () => Promise<void>) => Promise<unknown>): Promise<void> {
  await expect(attempt(() => Promise.reject(ROLLBACK))).rejects.toBe(ROLLBACK);
  await attempt(() => sleep(10));
}
