// Lets the guard's own statements around a record or a commit marker share their round trips, on PostgreSQL:
//
//   1. BEGIN, the session mark, the idle limit, the pins, and the claim of the record
//   2. whatever the work sends
//   3. the completion of the record, and COMMIT
//
// BEGIN and the completion are deferred at the client of the driver until the next statement comes, whoever sends it.
// So the server gets all statements in their usual order. `pinnedTransaction()` uses this class as its session, and
// `PostgresResponses` passes it everything that reaches the client.

import type { QueryRunner } from 'typeorm';

import {
  canPipeline,
  classify,
  type ClientQuery,
  type PipelineClient,
  type PipelinedStatement,
  type Pipelines,
  type SqlSession,
  joinedText,
} from '../../../sql/index.js';

const NO_MATCH = 'the lock or the record of this transaction has another owner';

/** Statements that pass through TypeORM as one text, so that its log and its subscribers see them. */
interface Batch {
  readonly statements: readonly PipelinedStatement[];
  readonly text: string;
  /** True: it waits at the client for COMMIT. */
  readonly isDeferred: boolean;
}

export class PipelinedTransaction implements SqlSession {
  /** True once the client has accepted to defer BEGIN. Until then, and on other clients, this session must not be used. */
  isUsable = false;
  #defersBegin = false;
  /** They are sent ahead of the next statement. */
  #deferred: PipelinedStatement[] = [];
  #collected: { readonly statements: PipelinedStatement[]; readonly sent: Promise<unknown> } | undefined;
  /** On its way through TypeORM. */
  #batch: Batch | undefined;
  /** Set while deferred statements are sent ahead of another one. It stays if they fail, so that only ROLLBACK follows. */
  #ahead: Promise<unknown> | undefined;

  constructor(
    private readonly runner: QueryRunner,
    private readonly pipelines: Pipelines,
  ) {}

  /** The statements that are issued without an `await` between them share a round trip. */
  query(sql: string, parameters?: unknown[]): Promise<unknown> {
    const statement: PipelinedStatement = { sql, parameters };
    const { statements, sent } = (this.#collected ??= this.#collect());
    statements.push(statement);
    return sent.then(
      () => statement.result?.rows,
      (error: Error) => statement.result?.rows ?? Promise.reject(error),
    );
  }

  requireRow(sql: string, parameters: unknown[], condition: string): Promise<boolean> {
    return this.query(failingWithoutRow(sql, condition), parameters).then(
      () => true,
      (error: Error) => (error.message.includes(NO_MATCH) ? false : Promise.reject(error)),
    );
  }

  requireRowAtCommit(sql: string, parameters: unknown[]): Promise<unknown> {
    return this.#pass([{ sql: failingWithoutRow(sql, 'true'), parameters }], true);
  }

  /** True while the first batch is on its way to the client, where BEGIN waits for it. */
  get isBeginning(): boolean {
    return this.#defersBegin && this.#batch !== undefined;
  }

  /** Sends a statement between BEGIN and the first batch. Requires {@link isBeginning}. */
  addToBegin(statement: PipelinedStatement): void {
    this.#deferred.push(statement);
  }

  /** Takes the place of `client.query()` until the transaction ends. */
  send(client: PipelineClient, query: ClientQuery, sql: unknown, rest: readonly unknown[]): unknown {
    const batch = this.#batch;
    if (batch && typeof sql === 'string' && sql.includes(batch.text)) {
      this.#batch = undefined;
      return batch.isDeferred
        ? this.#defer(batch.statements)
        : this.#sendWithDeferred(client, query, batch.statements);
    }
    if (this.isUsable && this.#deferred.length === 0 && !this.#ahead) return query(sql, ...rest);
    // The caller of a stream or a callback does not wait for a promise. The client queues such a statement.
    const isPromised = typeof (sql as { submit?: unknown }).submit !== 'function' && !rest.some(isFunction);
    const classified = isPromised && typeof sql === 'string' ? classify('postgres', sql) : undefined;
    if (!this.isUsable)
      return classified?.control(false) === 'begin' && canPipeline(client)
        ? this.#deferBegin(sql as string)
        : query(sql, ...rest);
    if (sql === 'COMMIT' && isPromised) return this.#sendWithDeferred(client, query, [{ sql }]);
    const isRollback = classified?.control(true) === 'rollback';
    if (isRollback && !this.#defersBegin) this.#deferred = [];
    if (this.#deferred.length > 0) this.#sendAhead(client, query);
    const send = (): unknown => query(sql, ...rest);
    return isPromised && this.#ahead ? this.#ahead.then(send, isRollback ? send : undefined) : send();
  }

  #collect(): { statements: PipelinedStatement[]; sent: Promise<unknown> } {
    const statements: PipelinedStatement[] = [];
    const sent = Promise.resolve().then(() => {
      this.#collected = undefined;
      return this.#pass(statements, false);
    });
    return { statements, sent };
  }

  #pass(statements: readonly PipelinedStatement[], isDeferred: boolean): Promise<unknown> {
    const text = joinedText(statements);
    const parameters: unknown[] = [];
    for (const statement of statements) parameters.push(...(statement.parameters ?? []));
    this.#batch = { statements, text, isDeferred };
    return this.runner.query(text, parameters) as Promise<unknown>;
  }

  /** Behind a pooler, the text also has the statements that set the idle limit. */
  #deferBegin(text: string): Promise<unknown> {
    this.isUsable = this.#defersBegin = true;
    return this.#defer(text.split(';').map((sql) => ({ sql })));
  }

  #defer(statements: readonly PipelinedStatement[]): Promise<unknown> {
    this.#deferred.push(...statements);
    return Promise.resolve({ command: '', rows: [], rowCount: null });
  }

  /** Resolves with the result of the last statement. */
  #sendWithDeferred(
    client: PipelineClient,
    query: ClientQuery,
    own: readonly PipelinedStatement[],
  ): Promise<unknown> {
    const statements = [...this.#deferred.splice(0), ...own];
    // A failed `begin()` may be repeated after a ROLLBACK, so no other statement may be queued behind it.
    const isPrepared = this.#defersBegin && own.length > 0;
    this.#defersBegin = false;
    const send = (): Promise<void> =>
      isPrepared ? this.pipelines.begin(client, query, statements) : this.pipelines.send(query, statements);
    return (this.#ahead ? this.#ahead.then(send) : send()).then(() => statements.at(-1)?.result);
  }

  #sendAhead(client: PipelineClient, query: ClientQuery): void {
    const ahead = this.#sendWithDeferred(client, query, []);
    this.#ahead = ahead;
    ahead.then(
      () => this.#ahead === ahead && (this.#ahead = undefined),
      () => undefined, // the next statement gets the error
    );
  }
}

/** The next statement is already on its way, so only an error can keep it from running. */
function failingWithoutRow(sql: string, condition: string): string {
  return (
    `WITH found AS (${sql}) ` +
    `SELECT CAST(CASE WHEN count(*) = 1 THEN '1' ELSE '${NO_MATCH}' END AS integer) FROM found WHERE ${condition}`
  );
}

function isFunction(value: unknown): boolean {
  return typeof value === 'function';
}
