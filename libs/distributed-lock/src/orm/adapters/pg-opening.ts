// Sends the opening statement of a fenced transaction as a prepared statement, and with BEGIN, on a client of `pg`. The
// adapters share it. See ADR 37.

import { isCustomized } from '../../core/index.js';
import {
  canPipeline,
  type ClientQuery,
  isBehindPooler,
  type PipelineClient,
  type PipelinedStatement,
  Pipelines,
} from '../../sql/index.js';
import type { AdapterQuery, AdapterResult, PreparingQuery } from '../adapter.js';
import { failedBegins } from '../session-protocols.js';

interface PgClient extends PipelineClient {
  readonly processID?: number;
  readonly query: ClientQuery;
}

/** Has a client once its first opening statement has shown that no pooler lies between it and its session. */
const directClients = new WeakMap<PgClient, Pipelines>();

/** Adds `prepared` to `query`, if `connection` allows that. */
export function preparing(query: AdapterQuery, connection: object | undefined): PreparingQuery {
  const client = connection as PgClient | undefined;
  if (!client || !isPlainClient(client)) return query;
  const prepared: AdapterQuery = async (sql, parameters) => {
    const pipelines = directClients.get(client);
    if (pipelines) return send(client, pipelines, [{ sql, parameters }], true);
    const result = await query(sql, parameters);
    const [row] = result.rows as readonly { readonly pid?: unknown }[];
    if (row?.pid && !isBehindPooler(client, row.pid)) directClients.set(client, new Pipelines(() => true));
    return result;
  };
  return Object.assign(query, { prepared });
}

/**
 * Like `query`, but its first statement travels with `begin`. Undefined if the caller must send `begin` itself, as
 * behind a pooler, where it may wait long for a session.
 */
export function beginningWith(
  begin: string,
  query: PreparingQuery,
  connection: object,
): PreparingQuery | undefined {
  const client = connection as PgClient;
  const pipelines = directClients.get(client);
  if (!pipelines || !query.prepared) return undefined;
  const { promise: begun, resolve: confirm } = Promise.withResolvers<void>();
  const first: PipelinedStatement = { sql: begin };
  const sendBoth = async (second: PipelinedStatement, isPrepared: boolean): Promise<AdapterResult> => {
    try {
      const result = await send(client, pipelines, [first, second], isPrepared);
      confirm();
      return result;
    } catch (error) {
      if (!first.result) failedBegins.add(error as Error);
      throw error;
    }
  };
  let isDeferred = true;
  const afterBegin =
    (later: AdapterQuery, isPrepared: boolean): AdapterQuery =>
    (sql, parameters) => {
      if (!isDeferred) return later(sql, parameters);
      isDeferred = false;
      return sendBoth({ sql, parameters }, isPrepared);
    };
  return Object.assign(afterBegin(query, false), { prepared: afterBegin(query.prepared, true), begun });
}

/** Resolves with the result of the last statement. */
async function send(
  client: PgClient,
  pipelines: Pipelines,
  statements: readonly PipelinedStatement[],
  isPrepared: boolean,
): Promise<AdapterResult> {
  const query: ClientQuery = (submission) => client.query(submission);
  await (isPrepared ? pipelines.sendPrepared(client, query, statements) : pipelines.send(query, statements));
  return statements.at(-1)?.result as AdapterResult;
}

/**
 * False if a tracing agent, the application or another integration has wrapped `query()`. A wrapper may expect text, or
 * act on BEGIN, so it gets each statement by itself.
 */
function isPlainClient(client: PgClient): boolean {
  return canPipeline(client) && !Object.hasOwn(client, 'query') && !isCustomized(client, 'query');
}
