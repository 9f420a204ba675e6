/* Generates transactions with inner locks, received tokens, savepoints and parallel branches, and runs them beside a model. */
import { AsyncResource } from 'node:async_hooks';

import * as fc from 'fast-check';
import { withExpectedLockToken } from 'nestjs-distributed-lock/typeorm';

import type { Bank, Replica } from '../bank.js';
import { outcomeOf } from './outcome.js';

export type Step =
  /** Write each row whose lock or token is in the context, all at once. */
  | 'update'
  | 'raw update'
  /** Writes a row that is never locked, and recovers. */
  | 'stray update'
  | {
      readonly within: 'lock' | 'token' | 'savepoint' | 'rollback' | 'raw rollback';
      readonly steps: readonly Step[];
    };

function steps(depth: number): fc.Arbitrary<Step[]> {
  const leaf = fc.constantFrom<Step>('update', 'raw update', 'stray update');
  const size = { minLength: 1, maxLength: 3 };
  if (depth === 0) return fc.array(leaf, size);
  const within = fc.constantFrom('lock', 'token', 'savepoint', 'rollback', 'raw rollback');
  return fc.array(fc.oneof(leaf, fc.record({ within, steps: steps(depth - 1) })), size);
}

export const programs = fc.array(fc.record({ within: fc.constantFrom('lock', 'token'), steps: steps(2) }), {
  minLength: 1,
  maxLength: 2,
});

const UNDO = new Error('undo');

/** Returns the balances in the database, and those of the model. */
export async function runProgram(bank: Bank, { locks, db, client }: Replica, program: readonly Step[]) {
  const stray = await bank.account();
  const accounts = [stray];
  const tokenOf = AsyncResource.bind((key: string) => locks.withLock(key, ({ token }) => token));
  let model = new Map<number, number>();
  let serial = 0;

  async function rawSavepoint(tx: unknown, work: (inner: unknown) => Promise<unknown>): Promise<void> {
    const name = `SAVEPOINT mine_${(serial += 1)}`;
    await client.execute(tx, name);
    await work(tx).catch(async (error: unknown) => {
      await client.execute(tx, `ROLLBACK TO ${name}`);
      throw error;
    });
  }

  async function runAll(tx: unknown, all: readonly Step[], held: readonly number[]): Promise<void> {
    for (const step of all) await run(tx, step, held);
  }

  async function run(tx: unknown, step: Step, held: readonly number[]): Promise<unknown> {
    if (step === 'stray update')
      return outcomeOf(rawSavepoint(tx, async () => client.write(tx, stray.id, 1)));
    if (typeof step === 'string') {
      const value = (serial += 1);
      for (const id of held) model.set(id, value);
      const raw = (id: number) =>
        client.execute(tx, `UPDATE account SET balance = ${value} WHERE id = ${id}`);
      return Promise.all(held.map((id) => (step === 'update' ? client.write(tx, id, value) : raw(id))));
    }
    if (step.within === 'lock' || step.within === 'token') {
      const account = await bank.account();
      accounts.push(account);
      const { id, key } = account;
      const work = () => runAll(tx, step.steps, [id, ...held]);
      return step.within === 'lock'
        ? locks.withLock(key, work)
        : withExpectedLockToken({ [key]: await tokenOf(key) }, work);
    }
    const before = new Map(model);
    const work = async (inner: unknown) => {
      await runAll(inner, step.steps, held);
      if (step.within !== 'savepoint') throw UNDO;
    };
    const nested =
      client.nested && step.within !== 'raw rollback' ? client.nested(tx, work) : rawSavepoint(tx, work);
    return nested.catch((error: unknown) => {
      if (error !== UNDO) throw error;
      model = before;
    });
  }

  const options = { requireLock: false, isolation: 'READ COMMITTED' } as const;
  const outcome = await outcomeOf(db.transaction((tx) => runAll(tx, program, []), options));
  return {
    actual: { program, outcome, balances: await Promise.all(accounts.map(({ balance }) => balance())) },
    expected: { program, outcome: 'passed', balances: accounts.map(({ id }) => model.get(id) ?? 0) },
  };
}
