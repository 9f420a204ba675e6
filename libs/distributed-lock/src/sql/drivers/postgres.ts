// Opens a `SqlPool` on `pg`, with prepared statements where the connection supports them. `sqlDatabase()` and the
// TypeORM integration call it.

import { TransientSet } from '../../core/index.js';
import { isQueryTimeout } from '../../transaction/index.js';
import { CONNECT_TIMEOUT_MS, connected, type OwnSession, type SqlPool } from '../connections/connection.js';
import { cut, type ServerConnection, supervise } from '../connections/server-connection.js';
import { setUpSession, sharesBackends } from '../connections/session-setup.js';
import { driverCode, isTerminated } from '../connections/transient.js';

/** The options of `pg.Pool`. */
export interface PgSettings {
  readonly [option: string]: unknown;
  readonly database?: string;
  readonly connectionTimeoutMillis?: number;
}

interface PgResult {
  readonly rows: readonly Readonly<Record<string, unknown>>[];
}

interface PgClient extends ServerConnection {
  query(sql: string | { name: string; text: string }, values?: unknown[]): Promise<PgResult>;
  release(): void;
}

type Listener = (client: unknown) => void;

export interface PgPool {
  readonly options: PgSettings;
  connect(): Promise<PgClient>;
  end(): Promise<void>;
  on(event: string, listener: Listener): unknown;
  listeners(event: string): Listener[];
}

export type PgPoolClass = new (settings: PgSettings) => PgPool;

type Parser = (text: string) => unknown;

/**
 * Parsers for column values, by type OID. Values of other types stay text. The global parsers of `pg` are not used,
 * because the application may have replaced them.
 */
const PARSERS: Readonly<Record<number, Parser>> = {
  16: (text) => text === 't', // boolean
  21: Number, // smallint
  23: Number, // integer
  26: Number, // oid
  114: JSON.parse, // json
  700: Number, // real
  701: Number, // double precision
  3802: JSON.parse, // jsonb
};

export function parserOf(oid: number): Parser {
  return PARSERS[oid] ?? String;
}

/** @param onConnect called with each new client */
export function openPostgres(
  Pool: PgPoolClass,
  settings: PgSettings,
  size: number,
  onConnect: readonly Listener[] = [],
): Promise<SqlPool> {
  const pool = new Pool({
    ...settings,
    max: size,
    min: 0,
    keepAlive: true,
    connectionTimeoutMillis: Math.min(settings.connectionTimeoutMillis || Infinity, CONNECT_TIMEOUT_MS),
    binary: false,
    types: { getTypeParser: parserOf },
  });
  pool.on('error', () => undefined); // the pool replaces a broken idle connection
  pool.on('connect', (client) => supervise(client as PgClient));
  for (const listener of onConnect) pool.on('connect', listener);
  const borrowed = new TransientSet<OwnSession>();
  let hasConnected = false;
  return connected({
    acquire: () =>
      pool.connect().then((client) => {
        hasConnected = true;
        return new PostgresSession(client, borrowed);
      }),
    close: () => {
      // An imitation of `pg` that has never connected has nothing to close. PGlite's would close the application's database.
      if (!hasConnected && !('totalCount' in pool)) return Promise.resolve();
      const ended = pool.end();
      for (const session of borrowed) session.release();
      return ended;
    },
  });
}

/**
 * The names of each client's prepared statements, by SQL text. Null if the client cannot keep prepared statements, as
 * behind a pooler.
 */
const statementNames = new WeakMap<PgClient, Map<string, string> | null>();
const MOST_PREPARED = 100;
/**
 * The SQLSTATEs of a prepared statement that did not run: the server has lost it, has another of that name, or its
 * result type has changed.
 */
const UNUSABLE_STATEMENT = /^(?:26000|42P05|0A000)$/;

/** The SQLSTATEs with which a pooler ends a connection, as at its own timeout. */
const CONNECTION_EXCEPTION = /^08\w{3}$/;

class PostgresSession implements OwnSession {
  constructor(
    readonly connection: PgClient,
    private readonly borrowed: TransientSet<OwnSession>,
  ) {
    borrowed.add(this);
  }

  get keepsPlans(): boolean {
    return statementNames.get(this.connection) !== null;
  }

  query(sql: string, parameters?: unknown[]): Promise<unknown> {
    return this.#send(sql, parameters);
  }

  async prepared(text: string, parameters?: unknown[]): Promise<unknown> {
    const { connection } = this;
    if (!statementNames.has(connection)) {
      await setUpSession('postgres', this, 'statements');
      statementNames.set(connection, sharesBackends(connection) ? null : new Map());
    }
    const names = statementNames.get(connection);
    if (names && !names.has(text) && names.size < MOST_PREPARED) names.set(text, `lock_own_${names.size}`);
    const name = names?.get(text);
    if (name === undefined) return this.query(text, parameters);
    try {
      return await this.#send({ name, text }, parameters);
    } catch (error) {
      if (!UNUSABLE_STATEMENT.test(driverCode(error))) throw error;
      statementNames.set(connection, null);
      return this.query(text, parameters);
    }
  }

  release(): void {
    if (this.borrowed.delete(this)) this.connection.release();
  }

  async #send(...statement: Parameters<PgClient['query']>): Promise<unknown> {
    try {
      const response: PgResult | PgResult[] = await this.connection.query(...statement);
      // For SQL with several statements, `pg` returns an array of results. Use the last result.
      return (Array.isArray(response) ? (response.at(-1) as PgResult) : response).rows;
    } catch (error) {
      // The server may still run the statement, so the connection must count as dropped.
      if (isQueryTimeout(error) || CONNECTION_EXCEPTION.test(driverCode(error))) cut(this.connection);
      // The socket closes only a moment later, when the next caller may already have the connection.
      else if (isTerminated(error)) cut(this.connection);
      throw error;
    }
  }
}
