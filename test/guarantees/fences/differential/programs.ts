// Generates correct TypeORM programs as plain data, for run-program.ts. Correct: each fenced write is under its lock, and no write outlives its
// transaction. Without the guard, each program has one possible result, however slow the machine is.
import type { TestDatabase } from '../../../support/databases.js';
import { seededRandom } from '../../../support/seed.js';
import {
  DATABASE_FAILURES,
  LOOKUP_FAILURES,
  RANGE_WRITES,
  READS,
  ROW_WRITES,
  SAVES,
  UNFENCED_WRITES,
  WRITE_PATHS,
} from './calls.js';

const TRANSACTION_STYLES = ['callback', 'runner', 'connected runner', 'helper', 'SQL'] as const;
const SUBSCRIBERS = ['audit', 'veto', 'unawaited read', 'query hooks'] as const;

export interface CallStep {
  readonly kind: 'call';
  /** A name in `CALLS`. */
  readonly call: string;
  readonly id: string;
  readonly n: number;
}

/** A savepoint, if a transaction is open. */
export interface TransactionStep {
  readonly kind: 'transaction';
  readonly style: (typeof TRANSACTION_STYLES)[number];
  readonly isolation?: 'READ COMMITTED' | 'SERIALIZABLE';
  readonly steps: readonly Step[];
}

export interface BlockStep {
  /**
   * - `locked`: under the program's locks.
   * - `all`: `Promise.all()` of single statements on one connection. Their order counts.
   * - `independent`: `Promise.allSettled()` of branches on separate rows. Only the order within a branch counts.
   * - `unawaited`: started, and left running.
   * - `caught`: a failure is swallowed.
   */
  readonly kind: 'locked' | 'sequence' | 'all' | 'independent' | 'unawaited' | 'caught';
  readonly steps: readonly Step[];
}

export type Step = CallStep | TransactionStep | BlockStep | { readonly kind: 'throw' | 'pause' };

export interface Program {
  /** The invoices whose locks a `locked` step takes. */
  readonly ids: readonly string[];
  readonly subscriber?: (typeof SUBSCRIBERS)[number];
  /** The pool is empty at the start. */
  readonly newConnections: boolean;
  readonly latencyMs: number;
  readonly steps: readonly Step[];
}

/** What encloses a step. */
interface Scope {
  /** Open transactions and savepoints. */
  readonly depth: number;
  /** TypeORM does not know of a transaction that SQL began, so `save()` would begin another. */
  readonly isSqlTransaction: boolean;
}

const names = (...groups: object[]): string[] => groups.flatMap((group) => Object.keys(group));
const STATEMENTS = names(READS, UNFENCED_WRITES, ROW_WRITES, ROW_WRITES, RANGE_WRITES);
const FAILURES = names(LOOKUP_FAILURES, DATABASE_FAILURES);
const PATHS = names(WRITE_PATHS);
const MAX_DEPTH = 3;

/** Program number `index` of the current `SEED`. With `ids`, it locks and writes only those invoices. */
export function generateProgram(
  dialect: TestDatabase['dialect'],
  index: number,
  ids?: readonly string[],
): Program {
  return new Generator(dialect, index, ids).program();
}

class Generator {
  readonly #random: () => number;
  readonly #ids: readonly string[];
  readonly #subscriber: Program['subscriber'];
  #calls = 0;

  constructor(
    private readonly dialect: TestDatabase['dialect'],
    private readonly index: number,
    ids?: readonly string[],
  ) {
    this.#random = seededRandom(`program ${dialect} ${index}`);
    this.#ids = ids ?? (this.#chance(0.3) ? ['a', 'b'] : ['a']);
    this.#subscriber = this.#chance(0.3) ? this.#pick(SUBSCRIBERS) : undefined;
  }

  program(): Program {
    const isRemote = this.dialect !== 'sqlite';
    return {
      ids: this.#ids,
      subscriber: this.#subscriber,
      newConnections: isRemote && this.#chance(this.dialect === 'mysql' ? 0.4 : 0.1),
      latencyMs: isRemote && this.#chance(0.15) ? 2 : 0,
      steps: [this.#chance(0.2) ? this.#locksInTransaction() : this.#transactionsInLock()],
    };
  }

  #transactionsInLock(): Step {
    const scope = { depth: 0, isSqlTransaction: false };
    // Consecutive programs go through all write paths, half of the time inside a transaction.
    const path = this.#call([PATHS[this.index % PATHS.length] as string]);
    const last = this.#chance(0.5)
      ? path
      : ({ kind: 'transaction', style: 'callback', steps: [path] } as const);
    const first = this.#some(1, 2, () => this.#step(scope));
    return {
      kind: 'locked',
      steps: [{ kind: 'caught', steps: first }, last, ...this.#some(0, 1, () => this.#step(scope))],
    };
  }

  /** A snapshot that is older than the lock would be a mistake, hence READ COMMITTED. */
  #locksInTransaction(): Step {
    const scope = { depth: 1, isSqlTransaction: false };
    const unlocked = () => this.#some(0, 1, () => this.#call(names(UNFENCED_WRITES)));
    const locked = (): Step => ({ kind: 'locked', steps: this.#some(1, 2, () => this.#step(scope)) });
    return {
      kind: 'transaction',
      style: this.#pick(TRANSACTION_STYLES.filter((style) => style !== 'SQL')),
      isolation: this.dialect === 'sqlite' ? undefined : 'READ COMMITTED',
      steps: [...unlocked(), ...this.#some(1, 2, locked), ...unlocked()],
    };
  }

  #step(scope: Scope): Step {
    const isInside = scope.depth > 0;
    const mayNest = scope.depth < MAX_DEPTH;
    const hasSaves = !scope.isSqlTransaction;
    // A subscriber that writes makes each branch longer than one statement, and the rest would follow a ROLLBACK.
    const hasRaces = isInside && (this.#subscriber === undefined || this.#subscriber === 'query hooks');
    return this.#weighted<Step>([
      [3, () => this.#call(STATEMENTS)],
      [hasSaves ? 2 : 0, () => this.#call(this.#chance(0.5) ? names(SAVES) : PATHS)],
      [isInside ? Number(mayNest) : 10, () => this.#transaction(scope)],
      [mayNest ? 1.5 : 0, () => ({ kind: 'caught', steps: [this.#transaction(scope)] })],
      [0.5, () => ({ kind: 'caught', steps: [this.#call(this.#survivableFailures(scope))] })],
      [hasRaces ? 6 : 0, () => this.#all()],
      [hasSaves && this.#ids.length > 1 ? 3 : 0, () => this.#independent(scope)],
      [isInside ? 1.5 : 0, () => ({ kind: 'unawaited', steps: [this.#call(names(READS))] })],
      [0.5, () => this.#call(FAILURES)],
      [0.7, () => ({ kind: 'throw' })],
      [0.3, () => ({ kind: 'pause' })],
    ]);
  }

  #transaction({ depth, isSqlTransaction }: Scope): Step {
    const style = isSqlTransaction ? 'SQL' : this.#pick(TRANSACTION_STYLES);
    const inner = { depth: depth + 1, isSqlTransaction: depth === 0 ? style === 'SQL' : isSqlTransaction };
    const levels =
      this.dialect === 'sqlite' ? (['SERIALIZABLE'] as const) : (['READ COMMITTED', 'SERIALIZABLE'] as const);
    const isolation = depth === 0 && style !== 'SQL' && this.#chance(0.25) ? this.#pick(levels) : undefined;
    return {
      kind: 'transaction',
      style,
      isolation,
      steps: this.#some(1, 3 - Math.min(depth, 1), () => this.#step(inner)),
    };
  }

  #all(): Step {
    const steps = this.#some(1, 3, () => this.#call(STATEMENTS));
    const extra = this.#call(this.#chance(0.5) ? FAILURES : STATEMENTS);
    steps.splice(Math.floor(this.#random() * (steps.length + 1)), 0, extra);
    return { kind: 'all', steps };
  }

  #independent({ depth }: Scope): Step {
    // Without the guard, concurrent transactions on SQLite's one connection get in each other's way. Each save() is one.
    const hasTransactions = depth === 0 && this.dialect !== 'sqlite';
    const calls = names(ROW_WRITES, depth > 0 || hasTransactions ? SAVES : {}, LOOKUP_FAILURES);
    const steps = this.#ids.map((id): Step => {
      const own = this.#some(1, 2, () => this.#call(calls, id));
      return hasTransactions && this.#chance(0.5)
        ? {
            kind: 'transaction',
            style: this.#pick(TRANSACTION_STYLES.filter((style) => style !== 'SQL')),
            steps: own,
          }
        : { kind: 'sequence', steps: own };
    });
    return { kind: 'independent', steps };
  }

  #survivableFailures({ depth }: Scope): readonly string[] {
    return depth > 0 && this.dialect === 'postgres' ? names(LOOKUP_FAILURES) : FAILURES;
  }

  #call(calls: readonly string[], id = this.#pick(this.#ids)): Step {
    return { kind: 'call', call: this.#pick(calls), id, n: ++this.#calls };
  }

  #some(min: number, max: number, step: () => Step): Step[] {
    return Array.from({ length: min + Math.floor(this.#random() * (max - min + 1)) }, step);
  }

  #weighted<T>(choices: readonly [weight: number, make: () => T][]): T {
    let rest = this.#random() * choices.reduce((sum, [weight]) => sum + weight, 0);
    const [, make] = choices.find(([weight]) => (rest -= weight) < 0) as (typeof choices)[number];
    return make();
  }

  #pick<T>(values: readonly T[]): T {
    return values[Math.floor(this.#random() * values.length)] as T;
  }

  #chance(probability: number): boolean {
    return this.#random() < probability;
  }
}

/** Each program that has one step less, or none of the circumstances of `program`. They are correct too. */
export function* simplerPrograms(program: Program): Iterable<Program> {
  for (const steps of withoutOneStep(program.steps)) yield { ...program, steps };
  if (program.subscriber) yield { ...program, subscriber: undefined };
  if (program.newConnections) yield { ...program, newConnections: false };
  if (program.latencyMs > 0) yield { ...program, latencyMs: 0 };
}

function* withoutOneStep(steps: readonly Step[]): Iterable<readonly Step[]> {
  for (const [i, step] of steps.entries()) {
    const replacedBy = (...others: Step[]) => [...steps.slice(0, i), ...others, ...steps.slice(i + 1)];
    yield replacedBy();
    if ('steps' in step)
      for (const inner of withoutOneStep(step.steps)) yield replacedBy({ ...step, steps: inner });
  }
}

/** One line, for a failure message. */
export function describeProgram({ steps, ...circumstances }: Program): string {
  return `${steps.map(describeStep).join('; ')} with ${JSON.stringify(circumstances)}`;
}

export function describeStep(step: Step): string {
  if (step.kind === 'call') return `#${step.n} ${step.call} (${step.id})`;
  if (!('steps' in step)) return step.kind;
  const title =
    step.kind === 'transaction' ? [step.isolation, step.style, step.kind].join(' ').trim() : step.kind;
  return `${title} { ${step.steps.map(describeStep).join('; ')} }`;
}
