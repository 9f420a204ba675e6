// Runs a program of interleavings.ts one statement at a time, so that it has one possible result, however slow the machine is.
import { AsyncLocalStorage } from 'node:async_hooks';

import type { DataSource, QueryRunner } from 'typeorm';

import type { TestDatabase } from '../../../support/databases.js';
import { elsewhere, type Owner } from '../../../support/owners.js';
import {
  ID,
  type Interleaving,
  MEMBER_CALLS,
  type MemberStep,
  OUTSIDE_STATEMENTS,
  TAKEN_EMAIL,
} from './interleavings.js';
import { describeError, describeResult } from './run-program.js';

export interface InterleavedTrace {
  /** By branch: the result or error of each step. */
  readonly results: readonly (readonly string[])[];
  readonly rows: readonly string[];
  /** What the triggers have recorded, in order. */
  readonly audit: readonly string[];
}

const TRIGGERS = {
  postgres: [
    'CREATE TABLE audit (n serial, entry text)',
    `CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS $$
      BEGIN INSERT INTO audit (entry) VALUES (concat_ws(' ', TG_LEVEL, TG_OP, NEW.plan, NEW.city)); RETURN NULL; END $$`,
    ...['ROW', 'STATEMENT'].map(
      (level) =>
        `CREATE TRIGGER each_${level} AFTER INSERT OR UPDATE OR DELETE ON member FOR EACH ${level} EXECUTE FUNCTION audit()`,
    ),
  ],
  mysql: [
    'CREATE TABLE audit (n serial, entry text)',
    ...Object.entries({ INSERT: 'NEW', UPDATE: 'NEW', DELETE: 'OLD' }).map(
      ([verb, row]) =>
        `CREATE TRIGGER each_${verb} AFTER ${verb} ON member FOR EACH ROW
          INSERT INTO audit (entry) VALUES (concat_ws(' ', '${verb}', ${row}.plan, ${row}.city))`,
    ),
  ],
};

/** Finds a write that has reached the server and is not done. */
const WAITING_WRITE = {
  postgres: "SELECT 1 FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'",
  mysql:
    "SELECT 1 FROM information_schema.PROCESSLIST WHERE DB = DATABASE() AND INFO REGEXP '^(UPDATE|INSERT|DELETE)'",
};

const ON_MEMBER = /^(?:SELECT .*? FROM|(UPDATE|INSERT INTO|DELETE FROM)) ["`]member["`]/s;

type Send = () => Promise<unknown>;

/** A statement that waits for its turn. */
interface Held {
  readonly isWrite: boolean;
  send(): void;
}

class Branch {
  /** Resolves when the branch holds its next statement, or has ended. */
  next!: Promise<Held | undefined>;
  #stop!: (held: Held | undefined) => void;
  /** After its write, a step may own the row's lock, so it runs to its end. */
  hasWritten = false;

  constructor() {
    this.#resume();
  }

  hold(isWrite: boolean, send: Send): Promise<unknown> {
    if (this.hasWritten) return send();
    this.hasWritten = isWrite;
    return new Promise<void>((go) =>
      this.#stop({
        isWrite,
        send: () => {
          this.#resume();
          go();
        },
      }),
    ).then(send);
  }

  end(): void {
    this.#stop(undefined);
  }

  #resume(): void {
    this.next = new Promise((resolve) => (this.#stop = resolve));
  }
}

const currentBranch = new AsyncLocalStorage<Branch>();

export class InterleavedRuns {
  private constructor(
    private readonly plain: DataSource,
    private readonly dialect: keyof typeof TRIGGERS,
    /** Removes the hook from TypeORM. */
    readonly stop: () => void,
  ) {}

  /** Statements are held below the guard. A subscriber could hold them too, but `save()` keeps its transaction beside one. */
  static async on({ dialect }: TestDatabase, plain: DataSource): Promise<InterleavedRuns> {
    for (const sql of TRIGGERS[dialect as keyof typeof TRIGGERS]) await plain.query(sql);
    const runners = Object.getPrototypeOf(plain.createQueryRunner()) as {
      query: (this: QueryRunner, sql: string, ...rest: unknown[]) => Promise<unknown>;
    };
    const { query } = runners;
    runners.query = function (sql, ...rest) {
      const send = () => query.call(this, sql, ...rest);
      const [branch, match] = [currentBranch.getStore(), ON_MEMBER.exec(sql)];
      return branch && match ? branch.hold(match[1] !== undefined, send) : send();
    };
    return new InterleavedRuns(plain, dialect as keyof typeof TRIGGERS, () => (runners.query = query));
  }

  async trace(owner: Owner, program: Interleaving): Promise<InterleavedTrace> {
    await this.#reset();
    const results = await owner.locks.withLock(`member:${ID}`, { ttlMs: 600_000 }, async () => {
      const branches = program.branches.map(() => new Branch());
      const running = program.branches.map((steps, i) => runBranch(owner, branches[i] as Branch, steps));
      await elsewhere(() => this.#schedule(program, branches));
      return Promise.all(running);
    });
    const lines = async (sql: string) =>
      (await this.plain.query<{ line: string }[]>(sql)).map(({ line }) => line);
    return {
      results,
      rows: await lines(`SELECT concat_ws(' ', plan, city, email) AS line FROM member WHERE id = '${ID}'`),
      audit: await lines('SELECT entry AS line FROM audit ORDER BY n'),
    };
  }

  async #schedule({ order, outside }: Interleaving, branches: readonly Branch[]): Promise<void> {
    const other = this.plain.createQueryRunner();
    const commit = () => (other.isTransactionActive ? other.commitTransaction() : undefined);
    for (let n = 0; ; n++) {
      const held = (await Promise.all(branches.map(({ next }) => next))).filter((one) => one !== undefined);
      if (held.length === 0) break;
      if (n === outside?.beginsAt) {
        await other.startTransaction();
        await other.query(OUTSIDE_STATEMENTS[outside.does]);
      }
      if (n === outside?.commitsAt) await commit();
      const statement = held[(order[n] ?? n) % held.length] as Held;
      statement.send();
      if (!statement.isWrite || !other.isTransactionActive) continue;
      await this.#untilWaiting(Promise.all(branches.map(({ next }) => next)));
      await commit();
    }
    await commit();
    await other.release();
  }

  /** A write need not wait: the row may be gone. */
  async #untilWaiting(step: Promise<unknown>): Promise<void> {
    let isDone = false;
    void step.then(() => (isDone = true));
    while (!isDone) if ((await this.plain.query<unknown[]>(WAITING_WRITE[this.dialect])).length > 0) return;
  }

  async #reset(): Promise<void> {
    const hash = this.plain.driver.escape('passwordHash');
    await this.plain.query('DELETE FROM member');
    await this.plain.query(
      `INSERT INTO member (id, email, ${hash}) VALUES ('${ID}', 'v:own', 'v:secret'), ('b', '${TAKEN_EMAIL}', '')`,
    );
    await this.plain.query('DELETE FROM audit');
  }
}

function runBranch({ dataSource }: Owner, branch: Branch, steps: readonly MemberStep[]): Promise<string[]> {
  return currentBranch.run(branch, async () => {
    const results = [];
    for (const { call, values, inTransaction } of steps) {
      const work = (manager = dataSource.manager) => MEMBER_CALLS[call](manager, values);
      branch.hasWritten = false;
      results.push(
        await (inTransaction ? dataSource.transaction(work) : work()).then(describeResult, withParameters),
      );
    }
    branch.end();
    return results;
  });
}

function withParameters(error: unknown): string {
  const { parameters = [] } = error as { readonly parameters?: unknown[] };
  return [describeError(error), ...parameters.filter((value) => String(value).startsWith('v:'))].join(' ');
}
