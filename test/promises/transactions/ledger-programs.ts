// Generates and runs programs that add amounts to two rows by reading and then writing them, for concurrent-programs.spec.ts. They include
// the calls that a wrong guess lets in: listeners, siblings, and calls that forget the manager.
import { AsyncLocalStorage } from 'node:async_hooks';
import { setImmediate } from 'node:timers/promises';

import type { EntityManager } from 'typeorm';

import { Invoice } from '../../support/invoices.js';
import type { Owner } from '../../support/owners.js';
import { seededRandom } from '../../support/seed.js';
import { Note } from '../differential/calls.js';

/** Stands for nestjs-cls. Pass its store as `currentManager`. */
export const ambientManager = new AsyncLocalStorage<EntityManager>();

const STYLES = ['none', 'callback', 'runner', 'connected runner', 'helper'] as const;
const STEPS = [
  'own call',
  'two own calls at once',
  'read in one call, write in the next',
  'own call in a savepoint that rolls back',
  'call on another connection',
  'listener',
  'listener with a transaction',
  'pause',
] as const;

export interface LedgerProgram {
  readonly style: (typeof STYLES)[number];
  /** How its own calls show the transaction. */
  readonly shows: 'option' | 'currentManager';
  readonly steps: readonly { readonly kind: (typeof STEPS)[number]; readonly row: Row }[];
  readonly commits: boolean;
}

type Row = 'fenced' | 'unfenced';
type Totals = Record<Row, number>;

export function generateLedgerPrograms(index: number): LedgerProgram[] {
  const random = seededRandom(`ledger ${index}`);
  const pick = <T>(values: readonly T[]) => values[Math.floor(random() * values.length)] as T;
  const some = <T>(counts: number[], make: () => T) => Array.from({ length: pick(counts) }, make);
  return some([2, 3], () => ({
    style: pick(STYLES),
    shows: pick(['option', 'currentManager'] as const),
    steps: some([1, 2, 3, 4], () => ({ kind: pick(STEPS), row: pick(['fenced', 'unfenced'] as const) })),
    commits: random() < 0.8,
  }));
}

/** One run of concurrent programs. Each addition is another power of two, so no two mistakes cancel out. */
export class Ledger {
  /** The sum of the additions whose callers were told that they succeeded. */
  readonly confirmed: Totals = { fenced: 0, unfenced: 0 };
  /** The code of each error that a call or a transaction ended with. */
  readonly failures: string[] = [];
  readonly #listeners: Promise<unknown>[] = [];
  readonly #lastAmount: Totals = { fenced: 0.5, unfenced: 0.5 };

  constructor(private readonly owner: Owner) {}

  async run(programs: readonly LedgerProgram[]): Promise<void> {
    await Promise.all(programs.map((program) => this.#program(program).catch(this.#failed)));
    await Promise.all(this.#listeners);
  }

  async #program(program: LedgerProgram): Promise<void> {
    if (program.style === 'none') {
      for (const { row } of program.steps) await this.#apart(row, LONG_WAIT_MS);
      return;
    }
    const pending: Totals = { fenced: 0, unfenced: 0 };
    await this.#transaction(program.style, async (manager) => {
      const steps = async () => {
        for (const step of program.steps) await this.#step(step, manager, program.shows, pending);
      };
      await (program.shows === 'currentManager' ? ambientManager.run(manager, steps) : steps());
      if (!program.commits) throw new RolledBack();
    });
    this.confirmed.fenced += pending.fenced;
    this.confirmed.unfenced += pending.unfenced;
  }

  async #step(
    { kind, row }: LedgerProgram['steps'][number],
    manager: EntityManager,
    shows: LedgerProgram['shows'],
    pending: Totals,
  ): Promise<unknown> {
    const own = <T>(work: () => Promise<T>) =>
      this.#locked(work, LONG_WAIT_MS, shows === 'option' ? manager : undefined);
    const addOwn = async () => {
      const amount = await own(() => this.#add(manager, row));
      pending[row] += amount;
    };
    switch (kind) {
      case 'own call':
        return addOwn();
      case 'two own calls at once':
        return Promise.all([addOwn(), addOwn()]);
      case 'read in one call, write in the next': {
        const total = await own(() => read(manager, row));
        await manager.query('SELECT 1');
        const amount = this.#nextAmount(row);
        await own(() => write(manager, row, total + amount));
        return (pending[row] += amount);
      }
      case 'own call in a savepoint that rolls back':
        return manager
          .transaction(() => own(() => this.#add(manager, row)).then(() => Promise.reject(new RolledBack())))
          .catch(this.#failed);
      case 'call on another connection':
        return this.#apart(row, 0); // the transaction awaits it, so it cannot outwait a retained lock
      case 'listener':
      case 'listener with a transaction':
        return this.#listeners.push(this.#apart(row, LONG_WAIT_MS, kind !== 'listener'));
      case 'pause':
        return setImmediate().then(() => manager.query('SELECT 1'));
    }
  }

  /** A locked call that belongs to no outer transaction. */
  async #apart(row: Row, waitMs: number, hasTransaction = false): Promise<void> {
    const { manager } = this.owner.dataSource;
    const add = (own: EntityManager) => this.#add(own, row);
    await this.#locked(() => (hasTransaction ? manager.transaction(add) : add(manager)), waitMs).then(
      (amount) => (this.confirmed[row] += amount),
      this.#failed,
    );
  }

  #locked<T>(work: () => Promise<T>, waitMs: number, transaction?: EntityManager): Promise<T> {
    return this.owner.locks.withLock('invoice:a', { ttlMs: 600_000, waitMs, transaction }, work);
  }

  async #add(manager: EntityManager, row: Row): Promise<number> {
    const amount = this.#nextAmount(row);
    await write(manager, row, (await read(manager, row)) + amount);
    return amount;
  }

  #nextAmount(row: Row): number {
    return (this.#lastAmount[row] *= 2);
  }

  async #transaction(style: LedgerProgram['style'], work: (manager: EntityManager) => Promise<void>) {
    const { dataSource } = this.owner;
    if (style === 'callback') return dataSource.transaction('READ COMMITTED', work);
    const runner = dataSource.createQueryRunner();
    const begin = () => runner.startTransaction('READ COMMITTED');
    try {
      if (style === 'connected runner') await runner.connect();
      await (style === 'helper' ? Promise.resolve().then(begin) : begin());
      await work(runner.manager);
      await runner.commitTransaction();
    } catch (error) {
      await runner.rollbackTransaction();
      throw error;
    } finally {
      await runner.release();
    }
  }

  readonly #failed = (error: Error & { code?: string }): void => {
    if (!(error instanceof RolledBack)) this.failures.push(error.code ?? error.message);
  };
}

const LONG_WAIT_MS = 30_000;

class RolledBack extends Error {}

export async function read(manager: EntityManager, row: Row): Promise<number> {
  return row === 'fenced'
    ? (await manager.findOneByOrFail(Invoice, { id: 'a' })).paid
    : (await manager.findOneByOrFail(Note, { id: 'a' })).count;
}

function write(manager: EntityManager, row: Row, total: number): Promise<unknown> {
  return row === 'fenced'
    ? manager.update(Invoice, { id: 'a' }, { paid: total })
    : manager.update(Note, { id: 'a' }, { count: total });
}
