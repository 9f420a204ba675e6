// Records which fenced rows the current request or job has read, and their values. `ReadTracker` uses the record to
// recognise a copy of a row that was read before its lock.

import { channel } from 'node:diagnostics_channel';
import type { ServerResponse } from 'node:http';

import { currentJob, currentRequest, type Lease } from '../../../core/index.js';
import type { FencedEntity } from '../../fence/index.js';
import { CallSite } from '../hooks/call-site.js';
import { ContextSlot } from '../hooks/context-slot.js';

const MOST_ROWS = 1_000;
const MOST_READS_OF_ROW = 4;
/** Nothing marks the end of code outside a request or job, so the number and the age of its remembered queries are limited. */
const MOST_QUERIES = 16;
const LONGEST_AGE_MS = 60_000;

/** When and where a query read its rows, and under which locks. */
export interface Reading {
  /** The sequence number of the query, or of its transaction's snapshot. */
  readonly at: number;
  /** The sequence number at which the rows arrived. They include what their own transaction had written by then. */
  readonly loadedAt?: number;
  /** The locks in the async context of the query, including those whose work had ended. */
  readonly under: readonly Lease[];
  /** The locks of `under` whose work was still running, even if their lease was lost. */
  readonly atWork: readonly Lease[];
  readonly site: CallSite | undefined;
}

/** One read of one row. */
export interface RowSnapshot {
  readonly reading: Reading;
  /** The row's values, in the order of the entity's columns. */
  readonly values: readonly unknown[];
  /** The entity whose columns `values` belongs to. Undefined if the values are not known. */
  readonly entity?: FencedEntity | undefined;
  readonly rowId?: string | undefined;
  /** The JSON of each object among the values, taken at the read, because the application may edit the object later. */
  readonly texts?: readonly (string | undefined)[] | undefined;
  /** The latest read of the same row under each later lock. */
  rereads?: WeakMap<Lease, RowSnapshot>;
  /** True if the object may have a loaded to-many or inverse relation. */
  readonly hasRelatedRows?: boolean;
  /** True if the row comes from the stored result of an idempotent call, and not from a query. */
  readonly isReplayed?: boolean | undefined;
  /** True if the query named a base class of `entity`. */
  readonly isOfBaseClass?: boolean | undefined;
  /** True once the request has loaded and written this row under one lock. Its later writes probably do not use this read. */
  isSuperseded?: boolean | undefined;
  /** What the request has written to the row, under the lock of this read. */
  ownWrite?: OwnWrite;
  /** True if another job may have made this read, in a shared async context. */
  mayBeForeign?: boolean;
}

/**
 * The values that a request has written, as the application gave them. The database may store them in another form,
 * such as `20` as `'20.00'`.
 */
export interface OwnWrite {
  /** In the order of the entity's columns. Undefined for a column that was not written. */
  readonly values: readonly unknown[];
  /**
   * The fencing token that the write stored in the row. While the row has that token, no other owner has written it.
   */
  readonly token: number | undefined;
}

/** The reads of one row that the current code can see. */
export interface RowReads {
  /** All visible reads of the row, oldest first. */
  readonly all: readonly RowSnapshot[];
  /** The reads that the current job has made. */
  readonly ofJob: readonly RowSnapshot[];
  /** The reads of the current request. Outside a request: those of the earlier queries in this async context. */
  readonly ofContext: readonly RowSnapshot[];
}

/** The reads of one request, job or query. Its size is bounded: it forgets the oldest rows. */
class ReadLog {
  readonly rows = new Map<string, RowSnapshot[]>();
  readonly createdAtMs = performance.now();
  /** The job that sent the query, if this log belongs to a single query. */
  readonly job = currentJob();
  over = false;
  /**
   * True once other work has started in the query's async context before the query returned. Its rows may then belong
   * to another job.
   */
  isShared = false;

  add(rowId: string, snapshot: RowSnapshot): void {
    if (this.isShared) snapshot.mayBeForeign = true;
    const reads = this.rows.get(rowId) ?? [];
    // Over the limit, drop the second read and keep the first, which is the most likely to precede the lock.
    if (reads.push(snapshot) > MOST_READS_OF_ROW) reads.splice(1, 1);
    this.rows.set(rowId, reads);
    if (this.rows.size > MOST_ROWS) this.rows.delete(this.rows.keys().next().value as string);
  }

  close(): void {
    this.over = true;
    this.rows.clear();
  }
}

interface ReadContext {
  readonly http: ReadLog | undefined;
  /** Outside a request: one log for each earlier query in this async context, oldest first. */
  readonly queries: readonly ReadLog[];
  /** The call site of the running query. Set only in that query's own async context. */
  site?: CallSite | undefined;
}

const contexts = new ContextSlot<ReadContext>();
/** The read log of each request scope or job key. */
const scopeLogs = new WeakMap<object, ReadLog>();
const httpRequests = channel('http.server.request.start');
let trackers = 0;

/** Starts a log for each HTTP request, before middleware and guards can read. Returns the function that stops it. */
export function trackHttpRequests(): () => void {
  // Node propagates an AsyncLocalStorage only from its first use on, so use it once now. Otherwise unrelated code would
  // see the first read.
  contexts.run({ http: undefined, queries: [] }, () => undefined);
  if (trackers++ === 0) httpRequests.subscribe(onHttpRequest);
  let stopped = false;
  return () => {
    if (!stopped && --trackers === 0) httpRequests.unsubscribe(onHttpRequest);
    stopped = true;
  };
}

function onHttpRequest(message: unknown): void {
  const http = new ReadLog();
  const { response } = message as { readonly response: ServerResponse };
  response.once('close', () => {
    // After a client disconnects, its handler still runs and may be waiting for its lock, so keep the log for a while.
    if (response.writableEnded) http.close();
    else setTimeout(() => http.close(), LONGEST_AGE_MS).unref();
  });
  contexts.enterWith({ http, queries: [] });
}

/** Runs a query that loads fenced rows. Not an async function: it has to mark the context of its caller. */
export function trackQuery<T>(entity: string, query: () => Promise<T>): Promise<T> {
  const http = contexts.getStore()?.http;
  let queries: ReadLog[] = [];
  if (!requestLog()) {
    noteNewWork();
    queries = [...visibleLogs(), new ReadLog()];
    if (queries.length > MOST_QUERIES) queries.splice(1, 1)[0]?.close();
    contexts.enterWith({ http, queries });
  }
  const context: ReadContext = { http, queries, site: new CallSite({ operation: 'read', entity }) };
  const result = contexts.run(context, query);
  const end = (): void => (context.site = undefined);
  result.then(end, end);
  return result;
}

/**
 * Called when a query or a lock request starts. Outside a request, a query's log leaks into the async context of other
 * jobs that one `Promise.all()` starts after it. If work starts before the query's rows have arrived, it may be such a
 * job, so those rows are marked as `mayBeForeign`.
 */
export function noteNewWork(): void {
  const context = contexts.getStore();
  const latest = context?.queries.at(-1);
  if (latest && !context?.site) latest.isShared = true;
}

export function currentQuerySite(): CallSite | undefined {
  return contexts.getStore()?.site;
}

export function rememberRead(rowId: string, snapshot: RowSnapshot): void {
  const { reading } = snapshot;
  for (const earlier of reading.atWork.length > 0 ? readsOf(rowId).all : [])
    for (const lease of reading.atWork) (earlier.rereads ??= new WeakMap()).set(lease, snapshot);
  (requestLog() ?? contexts.getStore()?.queries.at(-1))?.add(rowId, snapshot);
  jobLog()?.add(rowId, snapshot);
}

export function readsOf(rowId: string): RowReads {
  const ofContext = visibleLogs().flatMap(({ rows }) => rows.get(rowId) ?? []);
  const ofJob = jobLog()?.rows.get(rowId) ?? [];
  if (ofJob.every((read) => ofContext.includes(read))) return { all: ofContext, ofJob, ofContext };
  const all = [...new Set([...ofContext, ...ofJob])];
  return { all: all.sort((a, b) => arrivalOf(a) - arrivalOf(b)), ofJob, ofContext };
}

function arrivalOf({ reading }: RowSnapshot): number {
  return reading.loadedAt ?? reading.at;
}

function visibleLogs(): readonly ReadLog[] {
  const request = requestLog();
  if (request) return [request];
  const oldestMs = performance.now() - LONGEST_AGE_MS;
  const job = currentJob();
  // A worker's async context keeps the logs of its previous jobs.
  const isOwn = (log: ReadLog): boolean => !job?.isFromQueue || log.job === job;
  return (
    contexts.getStore()?.queries.filter((log) => !log.over && log.createdAtMs > oldestMs && isOwn(log)) ?? []
  );
}

function requestLog(): ReadLog | undefined {
  const http = contexts.getStore()?.http;
  if (http && !http.over) return http;
  const handler = currentRequest();
  return handler && !handler.over ? logOf(handler) : undefined;
}

/** The read log of the current job. Undefined in a request, because the request's log has all reads. */
function jobLog(): ReadLog | undefined {
  const key = requestLog() ? undefined : currentJob()?.key;
  return key && logOf(key);
}

function logOf(scope: object): ReadLog {
  let log = scopeLogs.get(scope);
  if (!log) scopeLogs.set(scope, (log = new ReadLog()));
  return log;
}
