import type { EntityManager } from 'typeorm';

import { IdempotencyService, memoryIdempotencyStore } from 'nestjs-distributed-lock';
import { ManualClock } from 'nestjs-distributed-lock/testing';
import { unfenced } from 'nestjs-distributed-lock/typeorm';

import { describeOnEachDatabase } from '../../support/databases.js';
import { Invoice, Label } from '../../support/invoices.js';
import { Owners, type Owner } from '../../support/owners.js';

type Work = (manager: EntityManager) => Promise<unknown>;

const ROUTINES = {
  postgres: [
    "CREATE FUNCTION post(text) RETURNS void LANGUAGE sql AS 'INSERT INTO label VALUES ($1)'",
    "CREATE PROCEDURE book(text) LANGUAGE sql AS 'INSERT INTO label VALUES ($1)'",
  ],
  mysql: [
    'CREATE FUNCTION post(id text) RETURNS int DETERMINISTIC BEGIN INSERT INTO label VALUES (id); RETURN 1; END',
    'CREATE PROCEDURE book(id text) INSERT INTO label VALUES (id)',
  ],
  sqlite: [],
};

describeOnEachDatabase('An idempotent call in a transaction that rolls back', (start, dialect) => {
  let owners: Owners;
  let owner: Owner;
  let calls: IdempotencyService;
  let lastId = 0;
  let id: string;
  let runs: number;

  beforeAll(async () => {
    owners = await Owners.on(await start());
    owner = await owners.add();
    for (const sql of ROUTINES[dialect]) await owner.dataSource.query(sql);
    calls = new IdempotencyService({ store: memoryIdempotencyStore(), locks: owner.locks });
  });
  beforeEach(() => {
    [id, runs] = [`${++lastId}`, 0];
  });
  afterAll(async () => {
    await calls.close({ graceMs: 0 });
    await owners.stop();
  });

  const insert: Work = (manager) => manager.insert(Label, { name: id });
  const rows = () => owner.repository(Label).countBy({ name: id });
  const call = (manager: EntityManager, work: Work, onCrash: 'rerun' | 'reject') =>
    calls.runOnce(`post:${id}`, { onCrash }, async () => {
      runs += 1;
      await work(manager);
      return 'posted';
    });
  const commit = (work: Work, onCrash: 'rerun' | 'reject' = 'reject') =>
    owner.dataSource.transaction((manager) => call(manager, work, onCrash));
  const rollBack = (work: Work, onCrash: 'rerun' | 'reject' = 'reject') =>
    expect(
      owner.dataSource.transaction(async (manager) => {
        await call(manager, work, onCrash);
        throw new Error('a later step fails');
      }),
    ).rejects.toThrow('a later step fails');

  it('runs again after a write inside unfenced()', async () => {
    await unfenced('an import', () => rollBack(insert));
    expect([await commit(insert), runs, await rows()]).toEqual(['posted', 2, 1]);
  });

  it.each<[string, Work]>([
    ['find()', (manager) => manager.find(Invoice, { relations: { lines: true }, take: 1 })],
    ['count()', (manager) => manager.count(Invoice, { relations: { lines: true } })],
    ['sum()', (manager) => manager.sum(Invoice, 'paid')],
    ['a savepoint', (manager) => manager.transaction((inner) => inner.exists(Label))],
  ])('does not run again after %s', async (_name, read) => {
    await rollBack(read, 'rerun');
    expect([await commit(read, 'rerun'), runs]).toEqual(['posted', 1]);
  });

  it('does not let that transaction commit once its record has expired, because a retry may run', async () => {
    const clock = new ManualClock();
    const paused = new IdempotencyService({
      store: memoryIdempotencyStore({ clock }),
      locks: owner.locks,
      clock,
    });
    const committing = owner.dataSource.transaction(async (manager) => {
      await paused.runOnce(`post:${id}`, { leaseMs: 30_000 }, () => insert(manager).then(() => 'posted'));
      clock.block(60_000);
    });

    await expect(committing).rejects.toMatchObject({ code: 'IDEMPOTENCY_LEASE_LOST' });
    expect(await rows()).toBe(0);
  });

  const UNDOING = [
    ['/* undo */ ROLLBACK TO SAVEPOINT a'],
    ['-- undo\nrollback /* all of it */ to\ta;'],
    ['SAVEPOINT b', 'RELEASE SAVEPOINT b', 'ROLLBACK TO a'],
    ...(dialect === 'mysql' ? [['# undo\nROLLBACK']] : [['SAVEPOINT a', 'RELEASE a', 'ROLLBACK TO a']]),
    ...(dialect === 'postgres'
      ? [['SELECT 1; ROLLBACK TO a'], ['SELECT 1; ROLLBACK'], ['SAVEPOINT "A"', 'ROLLBACK TO A']]
      : []),
  ];

  it.each(UNDOING.map((statements) => [statements]))('runs again after %j', async (statements) => {
    await owner.dataSource.transaction(async (manager) => {
      await manager.query('/* first */ SAVEPOINT a');
      await call(manager, insert, 'reject');
      for (const sql of statements) await manager.query(sql);
    });
    expect([await commit(insert), runs, await rows()]).toEqual(['posted', 2, 1]);
  });

  if (dialect === 'postgres')
    it('has an unknown outcome if a text with a rollback fails', async () => {
      await owner.dataSource.transaction(async (manager) => {
        await call(manager, insert, 'reject');
        await manager.query('SAVEPOINT a');
        await expect(manager.query('SELECT 1 / 0; ROLLBACK')).rejects.toThrow('division by zero');
        await manager.query('ROLLBACK TO a');
      });
      await expect(commit(insert)).rejects.toMatchObject({ code: 'IDEMPOTENCY_OUTCOME_UNKNOWN' });
      expect([runs, await rows()]).toEqual([1, 1]);
    });

  if (dialect === 'sqlite') return; // it has no stored routines

  describe.each(['SELECT post', 'CALL book'])('after %s()', (routine) => {
    const write: Work = (manager) => manager.query(`${routine}('${id}')`);

    it("runs again with onCrash: 'rerun'", async () => {
      await rollBack(write, 'rerun');
      expect([await commit(write, 'rerun'), runs, await rows()]).toEqual(['posted', 2, 1]);
    });

    it("has an unknown outcome with onCrash: 'reject'", async () => {
      await rollBack(write);
      await expect(commit(write)).rejects.toMatchObject({ code: 'IDEMPOTENCY_OUTCOME_UNKNOWN' });
      expect([runs, await rows()]).toEqual([1, 0]);
    });

    it('is freed if a certain write follows', async () => {
      const both: Work = (manager) => write(manager).then(() => manager.insert(Label, { name: `${id}b` }));
      await rollBack(both);
      expect([await commit(both), runs, await rows()]).toEqual(['posted', 2, 1]);
    });

    it('is completed by a COMMIT', async () => {
      await commit(write);
      expect([await commit(write), runs, await rows()]).toEqual(['posted', 1, 1]);
    });
  });
});
