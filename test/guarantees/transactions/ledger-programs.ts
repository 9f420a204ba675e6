// Generates and runs programs that add amounts to two rows by reading and then writing them, for concurrent-programs.matrix.spec.ts. They include
// calls that must not resume a retained lock: listeners, siblings, and calls that forget the manager.
import { AsyncLocalStorage } from 'node:async_hooks';
import { setImmediate, setTimeout } from 'node:timers/promises';

import type { EntityManager } from 'typeorm';

import { Invoice } from '../../support/invoices.js';
import type { Owner } from '../../support/owners.js';
import { seededRandom } from '../../support/seed.js';
import { Note } from '../fences/differential/calls.js';

/** Stands for nestjs-cls. Pass its store as `currentManager`. */
export const ambientManager = new AsyncLocalStorage<EntityManager>();

const STYLES = ['none', 'callback', 'runner', 'connected runner', 'helper'] as const;
const STEPS = [
  'own call',
  'two own calls at once',
  'own call in a savepoint that rolls back',
  'call on another connection',
  'listener',
  'listener with a transaction',
  'pause',
  'read in one call, write in the next',
  'read, listener, write',
] as const;
const WRITES = ['update', 'save', 'upsert'] as const;

type StepKind = (typeof STEPS)[number];

export interface LedgerProgram {
  readonly style: (typeof STYLES)[number];
  /** How its own calls show the transaction. */
  readonly shows: 'option' | 'currentManager';
  readonly steps: readonly LedgerStep[];
  readonly commits: boolean;
}

interface LedgerStep {
  readonly kind: StepKind;
  readonly row: Row;
  /** How it stores a fenced total. */
  readonly by: (typeof WRITES)[number];
}

type Row = 'fenced' | 'unfenced';
type Target = Pick<LedgerStep, 'row' | 'by'>;
type Totals = Record<Row, number>;

export function generateLedgerPrograms(index: number): LedgerProgram[] {
  const random = seededRandom(`ledger ${index}`);
  const pick = <T>(values: readonly T[]) => values[Math.floor(random() * values.length)] as T;
  const some = <T>(counts: number[], make: () => T) => Array.from({ length: pick(counts) }, make);
  const step = (): LedgerStep => ({
    by: pick(WRITES),
    kind: pick(STEPS),
    row: pick(['fenced', 'unfenced'] as const),
  });
  return some([2, 3], () => ({
    style: pick(STYLES),
    shows: pick(['option', 'currentManager'] as const),
    steps: some([1, 2, 3, 4], step),
    commits: random() < 0.8,
  }));
}

/** One run of concurrent programs. Each addition is another power of two, so no two mistakes cancel out. */
export class Ledger {
  /** The sum of the additions whose calls reported success. */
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
      for (const step of program.steps) await this.#apart(step, TIMING.waitMs);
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
    step: LedgerStep,
    manager: EntityManager,
    shows: LedgerProgram['shows'],
    pending: Totals,
  ): Promise<unknown> {
    const { kind, row } = step;
    const { waitMs } = TIMING;
    const own = <T>(work: () => Promise<T>) =>
      this.#locked(work, waitMs, shows === 'option' ? manager : undefined);
    const addOwn = async () => {
      const amount = await own(() => this.#add(manager, step));
      pending[row] += amount;
    };
    const writeOwn = async (total: number) => {
      const amount = this.#nextAmount(row);
      await own(() => write(manager, step, total + amount));
      pending[row] += amount;
    };
    switch (kind) {
      case 'own call':
        return addOwn();
      case 'two own calls at once': {
        const calls = [addOwn(), addOwn()];
        await Promise.allSettled(calls);
        return Promise.all(calls);
      }
      case 'read in one call, write in the next': {
        const total = await own(() => read(manager, row));
        await manager.query('SELECT 1');
        return writeOwn(total);
      }
      case 'own call in a savepoint that rolls back':
        return manager
          .transaction(() => own(() => this.#add(manager, step)).then(() => Promise.reject(new RolledBack())))
          .catch(this.#failed);
      case 'call on another connection':
        return this.#apart(step, 0); // the transaction awaits it, so it cannot outwait a retained lock
      case 'listener':
      case 'listener with a transaction':
        return this.#listeners.push(this.#apart(step, waitMs, kind !== 'listener'));
      case 'pause':
        return setImmediate().then(() => manager.query('SELECT 1'));
      case 'read, listener, write': {
        const total = await own(() => read(manager, row));
        await this.#listen(this.#apart(step, waitMs));
        return writeOwn(total);
      }
    }
  }

  /** Gives an unawaited call time to enter. Whether it does changes what is covered, but not what must hold. */
  async #listen(listener: Promise<unknown>): Promise<void> {
    this.#listeners.push(listener);
    await Promise.race([listener, setTimeout(LISTENER_HEAD_START_MS)]);
  }

  /** A locked call that belongs to no outer transaction. */
  async #apart(target: Target, waitMs: number, hasTransaction = false): Promise<void> {
    const { manager } = this.owner.dataSource;
    const add = (own: EntityManager) => this.#add(own, target);
    await this.#locked(() => (hasTransaction ? manager.transaction(add) : add(manager)), waitMs).then(
      (amount) => (this.confirmed[target.row] += amount),
      this.#failed,
    );
  }

  #locked<T>(work: () => Promise<T>, waitMs: number, transaction?: EntityManager): Promise<T> {
    return this.owner.locks.withLock(KEY, { ttlMs: TIMING.ttlMs, waitMs, transaction }, work);
  }

  async #add(manager: EntityManager, target: Target): Promise<number> {
    const amount = this.#nextAmount(target.row);
    await write(manager, target, (await read(manager, target.row)) + amount);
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

const KEY = 'invoice:a';
const TIMING = { ttlMs: 600_000, waitMs: 30_000 };
const LISTENER_HEAD_START_MS = 150;

class RolledBack extends Error {}

export async function read(manager: EntityManager, row: Row): Promise<number> {
  return row === 'fenced'
    ? (await manager.findOneByOrFail(Invoice, { id: 'a' })).paid
    : (await manager.findOneByOrFail(Note, { id: 'a' })).count;
}

function write(manager: EntityManager, { row, by }: Target, total: number): Promise<unknown> {
  if (row === 'unfenced') return manager.update(Note, { id: 'a' }, { count: total });
  if (by === 'update') return manager.update(Invoice, { id: 'a' }, { paid: total });
  const values = { id: 'a', paid: total };
  return by === 'save' ? manager.save(Invoice, values) : manager.upsert(Invoice, values, ['id']);
}
