// Simulates how tracing agents patch the queries of `pg`, for specs that run in Jest's process.
// test/packaging/tracing-agents.full.spec.ts runs the real agents.

import { randomBytes } from 'node:crypto';

import pg from 'pg';

type Query = string | { text: string };
type Send = (query: Query, ...rest: unknown[]) => unknown;

/** Patches every client, as an agent does, until `jest.restoreAllMocks()`. */
export function instrumentPg(before: (query: Query, send: Send) => Query): void {
  const prototype = pg.Client.prototype as unknown as { query: Send };
  const original = prototype.query;
  jest.spyOn(prototype, 'query').mockImplementation(function (this: unknown, query, ...rest) {
    return original.call(this, before(query, original.bind(this)), ...rest);
  });
}

/**
 * Simulates OpenTelemetry's `enableTraceContextPropagation`, which queues a `SET application_name` ahead of each query.
 */
export function overwriteApplicationName(): void {
  instrumentPg((query, send) => {
    const traceparent = `00-${randomBytes(16).toString('hex')}-${randomBytes(8).toString('hex')}-01`;
    // The SET fails in an aborted transaction. Ignore that error, since the real agent only logs it.
    (send(`SET application_name = '${traceparent}'`) as Promise<unknown>).catch(() => undefined);
    return query;
  });
}
