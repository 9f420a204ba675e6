// Runs a program of turns.ts on two replicas, with or without the guard. Each tenant has a schema of its own.
import { AsyncLocalStorage } from 'node:async_hooks';

import { LockService, memoryStore } from 'nestjs-distributed-lock';
import { createLockTables, guardDataSource, unfenced } from 'nestjs-distributed-lock/typeorm';
import type { DataSource, EntityManager } from 'typeorm';

import type { TestDatabase } from '../../../support/databases.js';
import { SentStatements } from '../../../support/sent-statements.js';
import { type Account, ENTITIES } from '../old-reads/accounts.js';
import { apart } from '../early-reads/contention.js';
import { describeError, describeResult } from './run-program.js';
import { LOADS, type Tenant, type Turn, type TurnStep, WRITES } from './turns.js';

export type Mode = 'plain' | 'guarded';

interface Replica {
  readonly dataSource: DataSource;
  readonly locks: LockService;
}

/** The state of one running turn. */
interface Running extends Replica {
  readonly mode: Mode;
  /** By id. */
  readonly loaded: Map<string, Account>;
  /** The result or error of each step, by its number. */
  readonly results: Record<number, string>;
}

const TABLES = ['account', 'line', 'receipt', 'account_receipts_receipt'];
const lockTenant = new AsyncLocalStorage<Tenant | undefined>();

class Undo extends Error {}

export class TurnRuns {
  readonly sent = new SentStatements();
  readonly #replicas: Record<Mode, Replica[]> = { plain: [], guarded: [] };
  readonly #schemas: Record<Tenant, string>;

  private constructor(
    private readonly database: TestDatabase,
    private readonly admin: DataSource,
  ) {
    const name = new URL(database.place).pathname.slice(1);
    this.#schemas = { home: this.#isMysql ? name : 'public', away: `${name}_away` };
  }

  static async on(database: TestDatabase): Promise<TurnRuns> {
    const options = { entities: ENTITIES, synchronize: true, multipleStatements: true };
    const runs = new TurnRuns(database, await database.connect(options));
    await runs.#createTables();
    for (const mode of ['plain', 'guarded'] as const) await runs.#startReplicas(mode);
    return runs;
  }

  async trace(mode: Mode, program: readonly Turn[]) {
    const each = (sql: (schema: string, i: number) => string) => Object.values(this.#schemas).map(sql);
    await this.#asAdmin(
      each(
        (schema, i) => `DELETE FROM ${schema}.line; DELETE FROM ${schema}.account;
          INSERT INTO ${schema}.account (id, paid) VALUES ('a', ${i}000), ('b', ${i}500);
          INSERT INTO ${schema}.line (id, "accountId") VALUES ('a', 'a'), ('b', 'b')`,
      ).join(';'),
    );
    const results = {};
    for (const turn of program) await apart(() => this.#turn(mode, turn, results));
    const rows = await this.#asAdmin(
      each(
        (
          schema,
          i,
        ) => `SELECT concat_ws(' ', ${i}, id, paid, note, "closedAt" IS NULL) AS text FROM ${schema}.account
          UNION ALL SELECT concat_ws(' ', ${i}, 'line', id, paid) FROM ${schema}.line`,
      ).join(' UNION ALL '),
    );
    return { results, rows: rows.map(({ text }) => text).sort() };
  }

  async stop(): Promise<void> {
    for (const { locks } of Object.values(this.#replicas).flat()) await locks.close(0);
    if (this.#isMysql) await this.admin.query(`DROP SCHEMA ${this.#schemas.away}`);
    await this.database.stop();
  }

  #turn(mode: Mode, { replica, tenant, ids, steps }: Turn, results: Running['results']): Promise<void> {
    const running = { ...this.#replicas[mode][replica]!, mode, loaded: new Map(), results };
    const keys = ids.map((id) => `account:${id}`);
    return lockTenant.run(tenant, () =>
      running.locks.withLock(keys, { ttlMs: 600_000 }, () => this.#steps(running, steps)),
    );
  }

  async #steps(running: Running, steps: readonly TurnStep[]): Promise<void> {
    for (const step of steps) {
      if (step.kind === 'parallel') await Promise.all(step.branches.map((one) => this.#steps(running, one)));
      else if (step.kind === 'turn') {
        const take = () => this.#turn(running.mode, step.turn, running.results);
        await (step.nested ? take() : apart(take));
      } else running.results[step.n] = await this.#step(running, step).then(describeResult, withMessage);
    }
  }

  async #step(
    { dataSource, locks, loaded }: Running,
    step: Extract<TurnStep, { n: number }>,
  ): Promise<unknown> {
    const { tenant, id, n } = step;
    const table = `${this.#schemas[tenant]}.account`;
    switch (step.kind) {
      case 'load': {
        const account = await this.#as(tenant, dataSource, (manager) => LOADS[step.form](manager, id));
        if (account) loaded.set(id, account);
        return account;
      }
      case 'write': {
        const write = async (manager: EntityManager) => {
          const result = await WRITES[step.form](manager, loaded.get(id)!, n);
          if (step.undone) throw new Undo();
          return result;
        };
        return this.#as(tenant, dataSource, step.undone ? (manager) => manager.transaction(write) : write);
      }
      case 'restore': {
        const earlier = Math.min(...locks.runtime.leases.map(({ token }) => token)) - 1;
        const sql = this.#quoted(`UPDATE ${table} SET "lockToken" = ${earlier} WHERE id = '${id}'`);
        return void (await unfenced('a restore', () => dataSource.query(sql)));
      }
      case 'outsider':
        return void (await this.#asAdmin(`UPDATE ${table} SET note = 'n${n}' WHERE id = '${id}'`));
    }
  }

  /** On PostgreSQL, a database function switches the schema, so no statement shows it. */
  #as<T>(tenant: Tenant, { manager }: DataSource, work: (manager: EntityManager) => Promise<T>): Promise<T> {
    if (tenant === 'home') return work(manager);
    const { home, away } = this.#schemas;
    return manager.transaction('READ COMMITTED', async (inner) => {
      await inner.query(this.#isMysql ? `USE ${away}` : 'SELECT go_away()');
      if (!this.#isMysql) return work(inner);
      // After a rejected write, the guard sends nothing but ROLLBACK.
      const client = await inner.queryRunner!.connect();
      return work(inner).finally(() => client.promise().query(`USE ${home}`));
    });
  }

  async #createTables(): Promise<void> {
    const { away } = this.#schemas;
    await createLockTables(this.admin);
    await this.admin.query(`CREATE SCHEMA ${away}`);
    for (const table of TABLES)
      await this.admin.query(
        `CREATE TABLE ${away}.${table} (LIKE ${table}${this.#isMysql ? '' : ' INCLUDING ALL'})`,
      );
    if (this.#isMysql) await this.admin.query(`CREATE VIEW ${away}.lock_fence AS SELECT * FROM lock_fence`);
    else
      await this.admin.query(
        `CREATE FUNCTION go_away() RETURNS text LANGUAGE sql AS $$ SELECT set_config('search_path', '${away}, public', true) $$`,
      );
  }

  async #startReplicas(mode: Mode): Promise<void> {
    const stores = { default: memoryStore() };
    const tenant = () => lockTenant.getStore() ?? 'all';
    while (this.#replicas[mode].length < 2) {
      const dataSource = await this.database.connect({ entities: ENTITIES, logger: this.sent });
      // Without the guard no transaction is tracked, so the service would reject the programs that serve as a reference.
      const outerTransaction = mode === 'plain' ? 'ignore' : undefined;
      const locks = new LockService({ stores, tenant, outerTransaction });
      if (mode === 'guarded') guardDataSource(dataSource, locks);
      this.#replicas[mode].push({ dataSource, locks });
    }
  }

  #asAdmin(sql: string): Promise<{ text: string }[]> {
    return this.admin.query(this.#quoted(sql));
  }

  #quoted(sql: string): string {
    return this.#isMysql ? sql.replaceAll('"', '`') : sql;
  }

  get #isMysql(): boolean {
    return this.database.dialect === 'mysql';
  }
}

function withMessage(error: Error): string {
  return `${describeError(error)} ${error.message.slice(0, 200)}`;
}
