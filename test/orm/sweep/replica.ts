/* An application whose pool has one connection. It runs a program under a fault, and checks what must hold afterwards. */
import { setTimeout as pause } from 'node:timers/promises';

import { memoryStore } from 'nestjs-distributed-lock';
import { createLockTables } from 'nestjs-distributed-lock/typeorm';
import { type DataSource, QueryFailedError } from 'typeorm';

import type { DatabaseKind, TestDatabase } from '../../support/databases.js';
import { eventually } from '../../support/eventually.js';
import { urlOf } from '../bank.js';
import { expectsResponse, FaultyNetwork, type RequestFilter } from '../faulty-network.js';
import { Account, hasQueryTimeout, ORMS, type Wire } from '../payment-app.js';
import { type SweepFault, TICK_MS } from './faults.js';
import { IDEMPOTENT_PROGRAMS, type Program, startTransfers, type Transfers } from './programs.js';
import { interceptQueryTimeouts, QueryTimeouts } from './query-timeouts.js';

/** It only ends a case that hangs. */
const CASE_LIMIT_MS = 60_000;
const RECOVERY_LIMIT_MS = 20_000;
const [NOTHING, ALL] = ['0,0', '-10,10'];

const POSTGRES_LEFTOVERS = `SELECT concat(current_setting('nestjs_distributed_lock.keys', true),
  current_setting('nestjs_distributed_lock.fenced', true), current_setting('application_name'),
  nullif(current_setting('idle_in_transaction_session_timeout'), '0'), txid_current_if_assigned()) AS leftovers`;
const MYSQL_LEFTOVERS = `SELECT IF(@lock_keys IS NULL AND @@autocommit = 1 AND @@wait_timeout = @@GLOBAL.wait_timeout,
  '', 'keys or settings') AS leftovers`;

export interface SweepDatabase {
  readonly kind: DatabaseKind;
  readonly url: string;
  readonly admin: DataSource;
}

type Failure = Error & { readonly outcome?: string };

interface CaseResult {
  readonly hasStruck: boolean;
  readonly error: Failure | undefined;
}

/** Call it inside `describe()`. The result is complete when the tests run. */
export function useSweepDatabase(start: () => Promise<TestDatabase>, kind: DatabaseKind): SweepDatabase {
  const result = { kind } as SweepDatabase;
  let database: TestDatabase;
  interceptQueryTimeouts();
  silenceConsole();
  beforeAll(async () => {
    database = await start();
    const admin = await database.connect({ entities: [Account], synchronize: true, poolSize: 15 });
    await createLockTables(admin);
    await createLockTables(admin, { only: 'journal' });
    Object.assign(result, { admin, url: urlOf(database) });
  });
  afterAll(() => database.stop());
  return result;
}

/** Knex and Sequelize print each broken connection. */
function silenceConsole(): void {
  const { log, warn } = console;
  beforeAll(() => void Object.assign(console, { log: () => undefined, warn: () => undefined }));
  afterAll(() => void Object.assign(console, { log, warn }));
}

let lastId = 1_000_000;

export class Replica {
  readonly #timeouts = new QueryTimeouts();
  #app!: Transfers;
  #stage = '';
  #isStuck = false;

  private constructor(
    private readonly database: SweepDatabase,
    private readonly network: FaultyNetwork,
    private readonly ownNetwork: FaultyNetwork,
  ) {}

  static async start(database: SweepDatabase, orm: string, wire: Wire = ORMS[orm]!): Promise<Replica> {
    const { kind, url } = database;
    const replica = new Replica(database, await FaultyNetwork.to(url), await FaultyNetwork.to(url));
    const servers = {
      kind,
      url: replica.ownNetwork.url,
      poolUrl: replica.network.url,
      lockStore: memoryStore(),
      poolSize: 1,
      idleLimitMs: 2 * CASE_LIMIT_MS, // the server must not clean up for us
      queryTimeoutMs: hasQueryTimeout(orm, kind) ? replica.#timeouts.durationMs : undefined,
      hasTransactionalCalls: true,
    };
    replica.#app = await startTransfers(servers, wire).catch(async (error: unknown) => {
      await replica.#stopNetworks();
      throw error;
    });
    return replica;
  }

  /** True once a case has hung. Later cases would hang too. */
  get isStuck(): boolean {
    return this.#isStuck;
  }

  /** The requests that the program sends without a fault, once it has connected and checked its tables. */
  async requestsOf(program: Program): Promise<Buffer[]> {
    await this.#app.run(program, ...(await this.#newAccounts()));
    const requests: Buffer[] = [];
    this.network.arm('failure', (chunk) => {
      requests.push(chunk);
      return false;
    });
    await this.#app.run(program, ...(await this.#newAccounts()));
    await this.network.reset();
    return requests.filter(expectsResponse);
  }

  /** @throws if a rule is broken after `fault` has met the first request that `at` selects */
  async check(program: Program, fault: SweepFault, at: RequestFilter): Promise<CaseResult> {
    if (this.#isStuck) throw new Error('An earlier case hangs.');
    try {
      return await this.#unlessStuck(this.#check(program, fault, at));
    } finally {
      await this.network.reset();
    }
  }

  async close(): Promise<void> {
    this.#stage = 'The shutdown';
    try {
      if (!this.#isStuck) await this.#unlessStuck(this.#app.close());
    } finally {
      await this.#stopNetworks();
    }
  }

  #stopNetworks(): Promise<unknown> {
    return Promise.all([this.network.stop(), this.ownNetwork.stop()]);
  }

  async #check(program: Program, fault: SweepFault, at: RequestFilter): Promise<CaseResult> {
    const { locks, run, charges } = this.#app;
    const [from, to] = await this.#newAccounts();
    this.#stage = 'The call';
    const result = await this.#callUnder(fault, at, to, () => run(program, from, to));
    this.#stage = "The connection's next user";
    expect(await eventually(() => this.#leftovers(), RECOVERY_LIMIT_MS)).toEqual([{ leftovers: '' }]);

    this.#stage = 'The next user of the rows';
    const balances = await this.#balances(from, to);
    const reported = result.error ? String(result.error) : 'success';
    expect(allowedBalances(program, result.error).map((allowed) => `${allowed} after ${reported}`)).toContain(
      `${balances} after ${reported}`,
    );

    this.#stage = 'The next owner';
    const keys = [`account:${from}`, `account:${to}`];
    await eventually(() => locks.withLock(keys, { waitMs: 0 }, () => undefined), RECOVERY_LIMIT_MS);

    this.#stage = 'The retry';
    if (IDEMPOTENT_PROGRAMS.includes(program))
      await eventually(() => run(program, from, to), RECOVERY_LIMIT_MS);
    else if (balances === NOTHING) await run(program, from, to);
    expect({ afterRetry: await this.#balances(from, to), charges: charges.get(from)?.size ?? 0 }).toEqual({
      afterRetry: ALL,
      charges: program === 'payment' ? 1 : 0,
    });
    return result;
  }

  async #callUnder(
    fault: SweepFault,
    at: RequestFilter,
    to: number,
    call: () => Promise<void>,
  ): Promise<CaseResult> {
    const { network, ownNetwork } = this;
    let isSettled = false;
    const hasEnded = () => isSettled || this.#isStuck;
    network.arm(fault.begins, (chunk) => !isSettled && expectsResponse(chunk) && at(chunk));
    const ended = call()
      .then(
        () => undefined,
        (error: Failure) => error,
      )
      .finally(() => (isSettled = true));
    while (!network.hasStruck && !hasEnded()) await pause(TICK_MS);
    const { hasStruck } = network;
    if (hasStruck)
      await fault.goesOn?.({
        network,
        ownNetwork,
        timeouts: this.#timeouts,
        admin: this.database.admin,
        to,
        hasEnded,
      });
    return { hasStruck, error: await ended };
  }

  /** It commits whatever it has inherited. It throws if the pool has yet to notice a broken connection. */
  async #leftovers(): Promise<unknown> {
    const sql = this.database.kind === 'postgres' ? POSTGRES_LEFTOVERS : MYSQL_LEFTOVERS;
    let rows: unknown;
    await pause(TICK_MS); // postgres.js 3 never settles a BEGIN that it sends between `error` and `close`
    try {
      await this.#app.orm.plainTransaction(async (query) => void (rows = await query(sql)));
    } catch (error) {
      if (!String(error).includes('transaction is aborted')) throw error;
      return 'a failed transaction';
    }
    return rows;
  }

  async #newAccounts(): Promise<[from: number, to: number]> {
    const to = (lastId += 2);
    await this.database.admin.query(`INSERT INTO account (id, balance) VALUES (${to - 1}, 0), (${to}, 0)`);
    return [to - 1, to];
  }

  /** Waits for the transactions that have written these rows. */
  async #balances(...ids: number[]): Promise<string> {
    const balances: number[] = [];
    // One by one, because MariaDB would scan a small table, and wait for the rows of other replicas.
    for (const id of ids) {
      const [{ balance }] = await this.database.admin.query(
        `SELECT balance FROM account WHERE id = ${id} FOR UPDATE`,
      );
      balances.push(balance);
    }
    return balances.join();
  }

  #unlessStuck<T>(work: Promise<T>): Promise<T> {
    return new Promise((resolve, reject) => {
      const timer = setTimeout(() => {
        this.#isStuck = true;
        reject(new Error(`${this.#stage} hangs.`));
      }, CASE_LIMIT_MS);
      work.finally(() => clearTimeout(timer)).then(resolve, reject);
    });
  }
}

function allowedBalances(program: Program, error: Failure | undefined): string[] {
  if (!error) return [ALL];
  // The TypeORM guard leaves an error unchanged if no lock or record depends on its transaction.
  const isPlainCommit =
    program === 'withoutLock' && error instanceof QueryFailedError && error.query === 'COMMIT';
  return error.outcome === 'unknown' || isPlainCommit ? [NOTHING, ALL] : [NOTHING];
}
