import {
  type Attempt,
  IdempotencyService,
  type LockService,
  memoryIdempotencyStore,
  UndoneError,
} from 'nestjs-distributed-lock';

import { Bank } from '../../../orm/bank.js';
import type { Library } from '../../../orm/libraries.js';
import { describeOnDatabases } from '../../../support/databases.js';
import { Provider, told, WITH_KEYS } from './provider.js';
import { collectWarnings } from './warnings.js';

const UNFINISHED = 'IDEMPOTENCY_UNFINISHED';

collectWarnings();

/** Test access to a PostgreSQL database through the ORM under test. */
interface Orm {
  readonly locks: LockService;
  readonly key: string;
  readonly admin: { query(sql: string): Promise<unknown> };
  execute(manager: never, sql: string): PromiseLike<unknown>;
}

const rejectWith = (clauses: string) =>
  `CREATE OR REPLACE FUNCTION reject() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE EXCEPTION ${clauses}; END'`;

/** Inserting a row into the table `late` makes COMMIT fail, with the row's `code` as the SQLSTATE. */
const SCHEMA = [
  'DROP TABLE IF EXISTS late, seat',
  'CREATE TABLE late (code text)',
  'CREATE TABLE seat (id int PRIMARY KEY)',
  rejectWith('USING ERRCODE = NEW.code'),
  'CREATE CONSTRAINT TRIGGER late AFTER INSERT ON late INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION reject()',
];

export async function orderWith({ locks, key, admin }: Orm, book: (manager: never) => unknown) {
  for (const sql of SCHEMA) await admin.query(sql);
  const calls = new IdempotencyService({ store: memoryIdempotencyStore(), locks, namespace: 'shop' });
  const provider = new Provider();
  const run = (work: (attempt: Attempt) => Promise<unknown>) =>
    told(calls.runOnce(key, { around: (inner) => locks.withLock(key, inner) }, work));
  const pay = async ({ step, transaction }: Attempt) => {
    await step('charge', { amount: 1 }, provider.charge, WITH_KEYS);
    await transaction('book', book).catch(async () => {
      await step('refund', { amount: -1 }, provider.charge, WITH_KEYS);
      throw new UndoneError(new Error('undone'));
    });
  };
  const state = async () => ({
    amounts: provider.charges.map(({ amount }) => amount),
    unfinished: (await calls.unfinished()).length,
  });
  return { run, pay, state };
}

/**
 * Defines the tests of what `attempt.transaction()` concludes from each response to its COMMIT. Every ORM must pass
 * them.
 */
export function rejectedCommitRules(open: () => Promise<Orm>): void {
  async function failingAtCommit(code: string) {
    const orm = await open();
    const book = (manager: never) => orm.execute(manager, `INSERT INTO late VALUES ('${code}')`);
    return { orm, book, ...(await orderWith(orm, book)) };
  }

  it.each(['23505', '23503', '40001', '40P01', 'P0001', 'P0002', '22012', '42501'])(
    'lets the method undo its steps after %s',
    async (code) => {
      const { run, pay, state } = await failingAtCommit(code);
      expect([await run(pay), await state()]).toEqual(['undone', { amounts: [1, -1], unfinished: 0 }]);
    },
  );

  it.each(['53100', '57014', '40003'])('sends no refund after %s', async (code) => {
    const { run, pay, state } = await failingAtCommit(code);
    expect([await run(pay), await state()]).toEqual([UNFINISHED, { amounts: [1], unfinished: 1 }]);
  });

  it.each([
    ['', 'undone', { amounts: [1, -1], unfinished: 0 }],
    ["USING ERRCODE = ''check_violation''", 'undone', { amounts: [1, -1], unfinished: 0 }],
  ])('after a deferred trigger with RAISE EXCEPTION %s, ends as %s', async (option, outcome, expected) => {
    const { orm, run, pay, state } = await failingAtCommit('');
    await orm.admin.query(rejectWith(`''sold out'' ${option}`));
    expect([await run(pay), await state()]).toEqual([outcome, expected]);
  });

  it('finishes a call that a trigger with a code of its own has left unfinished, once that is of class P0', async () => {
    const { orm, run, pay, state } = await failingAtCommit('U0001');
    expect([await run(pay), await run(pay)]).toEqual([UNFINISHED, UNFINISHED]);
    await orm.admin.query(rejectWith("''sold out'' USING ERRCODE = ''P0999''"));
    expect([await run(pay), await state()]).toEqual(['undone', { amounts: [1, -1], unfinished: 0 }]);
  });

  it('leaves no unfinished call if it is the first transaction', async () => {
    const { run, book, state } = await failingAtCommit('23505');
    expect(await run(({ transaction }) => transaction('book', book))).not.toMatch(/^(ok|IDEMPOTENCY)/);
    expect(await state()).toEqual({ amounts: [], unfinished: 0 });
  });

  it('lets the method undo its steps after an error that the transaction has swallowed', async () => {
    const orm = await open();
    const { run, pay, state } = await orderWith(orm, (manager) =>
      orm.execute(manager, 'INSERT INTO seat VALUES (1), (1)').then(undefined, () => undefined),
    );
    expect([await run(pay), await state()]).toEqual(['undone', { amounts: [1, -1], unfinished: 0 }]);
  });
}

export function describeRejectedCommits(name: string, library: Library): void {
  describeOnDatabases(['postgres'], `a failed COMMIT with ${name}`, (_start, _dialect, kind) => {
    const bank = new Bank(kind, library);
    rejectedCommitRules(async () => {
      const [{ locks, client }, { key }] = [await bank.replica(), await bank.account()];
      return { locks, key, admin: bank.admin, execute: (tx, sql) => client.execute(tx, sql) };
    });
  });
}
