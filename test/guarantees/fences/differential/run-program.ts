// Runs a generated program as an application would, and returns the results and errors of the program and of each of its calls.
import { AsyncLocalStorage } from 'node:async_hooks';
import { setImmediate } from 'node:timers/promises';

import type { EntityManager, QueryRunner } from 'typeorm';

import type { Owner } from '../../../support/owners.js';
import { type Call, CALLS } from './calls.js';
import type { BlockStep, CallStep, Program, Step, TransactionStep } from './programs.js';

/** Where in the program the running code is. */
interface Position {
  /** Statements have a defined order only within one branch of an `independent` step. */
  readonly branch: string;
  readonly call?: number;
}

export const position = new AsyncLocalStorage<Position>();

export interface Outcome {
  /** `ok`, or the error that reached the caller. */
  readonly caller: string;
  /** The result or error of each call that was made, by its number. */
  readonly calls: Record<number, string>;
}

/** Resolves when unawaited calls have ended too. */
export async function runProgram(
  owner: Pick<Owner, 'dataSource' | 'locks'>,
  program: Program,
  calls = CALLS,
): Promise<Outcome> {
  const run = new Run(owner, program, calls);
  const main = () => run.sequence(program.steps, owner.dataSource.manager);
  const caller = await position.run({ branch: 'main' }, main).then(() => 'ok', describeError);
  await Promise.allSettled(run.started);
  return { caller, calls: run.results };
}

class Run {
  readonly results: Record<number, string> = {};
  readonly started: Promise<unknown>[] = [];
  #savepoints = 0;
  #forks = 0;

  constructor(
    private readonly owner: Pick<Owner, 'dataSource' | 'locks'>,
    private readonly program: Program,
    private readonly calls: Record<string, Call>,
  ) {}

  async sequence(steps: readonly Step[], manager: EntityManager): Promise<void> {
    for (const step of steps) await this.#step(step, manager);
  }

  #step(step: Step, manager: EntityManager): Promise<unknown> {
    switch (step.kind) {
      case 'call':
        return this.#call(step, manager);
      case 'transaction':
        return this.#transaction(step, manager);
      case 'locked':
        return this.#locked(step, manager);
      case 'sequence':
        return this.sequence(step.steps, manager);
      case 'all':
        return Promise.all(step.steps.map((branch) => this.#step(branch, manager)));
      case 'independent':
        return this.#independent(step, manager);
      case 'unawaited':
        void this.sequence(step.steps, manager).catch(describeError);
        return Promise.resolve();
      case 'caught':
        return this.sequence(step.steps, manager).catch(describeError);
      case 'throw':
        return Promise.reject(new RangeError('The application gives up.'));
      case 'pause':
        return setImmediate();
    }
  }

  #call({ call, id, n }: CallStep, manager: EntityManager): Promise<unknown> {
    const here = { ...(position.getStore() as Position), call: n };
    const result = position.run(here, this.calls[call] as Call, manager, id, n);
    this.started.push(result.then(describeResult, describeError).then((text) => (this.results[n] = text)));
    return result;
  }

  #locked({ steps }: BlockStep, manager: EntityManager): Promise<unknown> {
    const keys = this.program.ids.map((id) => `invoice:${id}`);
    const options = {
      ttlMs: 600_000,
      waitMs: 60_000,
      ...(this.#isOpen(manager) && { transaction: manager }),
    };
    return this.owner.locks.withLock(keys, options, () => this.sequence(steps, manager));
  }

  async #independent({ steps }: BlockStep, manager: EntityManager): Promise<void> {
    const fork = ++this.#forks;
    const branches = steps.map((step, i) =>
      position.run({ branch: `${fork}.${i}` }, () => this.#step(step, manager)),
    );
    for (const branch of await Promise.allSettled(branches))
      if (branch.status === 'rejected') throw branch.reason;
  }

  async #transaction(step: TransactionStep, manager: EntityManager): Promise<void> {
    const { style, isolation, steps } = step;
    const work = (inner: EntityManager) => this.sequence(steps, inner);
    if (style === 'callback')
      return isolation ? manager.transaction(isolation, work) : manager.transaction(work);
    const isNested = this.#isOpen(manager);
    const runner = manager.queryRunner ?? this.owner.dataSource.createQueryRunner();
    const control = style === 'SQL' ? this.#sqlControl(runner, isNested) : runner;
    try {
      if (style === 'connected runner') await runner.connect();
      await (style === 'helper' ? beginInHelper(runner, step) : control.startTransaction(isolation));
      try {
        await work(runner.manager);
        await control.commitTransaction();
      } catch (error) {
        await control.rollbackTransaction();
        throw error;
      }
    } finally {
      if (!isNested) await runner.release();
    }
  }

  #sqlControl(runner: QueryRunner, isNested: boolean) {
    const savepoint = `SAVEPOINT own_${++this.#savepoints}`;
    return {
      startTransaction: () => runner.query(isNested ? savepoint : 'BEGIN'),
      commitTransaction: () => runner.query(isNested ? `RELEASE ${savepoint}` : 'COMMIT'),
      rollbackTransaction: () => runner.query(isNested ? `ROLLBACK TO ${savepoint}` : 'ROLLBACK'),
    };
  }

  #isOpen(manager: EntityManager): boolean {
    return manager !== this.owner.dataSource.manager;
  }
}

/** After an `await`, nothing that this function does can mark its caller's async context. */
async function beginInHelper(runner: QueryRunner, { isolation }: TransactionStep): Promise<void> {
  await Promise.resolve();
  await runner.startTransaction(isolation);
}

/** Properties that differ between two runs, or that show the guard's own column. */
const UNSTABLE = new Set(['raw', 'lockToken', 'identifiers', 'generatedMaps']);

export function describeResult(result: unknown): string {
  return JSON.stringify(result ?? null, (key, value: unknown) => {
    if (UNSTABLE.has(key) || (key === 'id' && typeof value === 'number')) return undefined;
    // No query of a program orders its rows.
    if (Array.isArray(value)) return value.map(describeResult).sort();
    return key === 'deletedAt' ? value !== null : value;
  });
}

export function describeError(error: unknown): string {
  const { name, code = '' } = error as Error & { code?: string };
  return `${name} ${code}`.trim();
}
