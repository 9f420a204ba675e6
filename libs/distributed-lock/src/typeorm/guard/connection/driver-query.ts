// Sends the guard's own statements in a transaction of the application, past the guard's checks and queue. The fence,
// the idle limits and the session marks use it.

import type { QueryRunner } from 'typeorm';

import { bypassQueue } from './statement-queue.js';

type Rows = readonly Readonly<Record<string, unknown>>[];

/** A view of `runner` whose `query()` is not intercepted. */
export function unguarded(runner: QueryRunner): QueryRunner {
  const prototype = Object.getPrototypeOf(runner) as QueryRunner;
  const send = prototype.query.bind(runner) as (...args: unknown[]) => Promise<unknown>;
  const query: typeof send = (...args) => bypassQueue(runner, () => send(...args));
  return Object.create(runner, { query: { value: query } }) as QueryRunner;
}

export function driverQuery(runner: QueryRunner, sql: string): Promise<Rows> {
  return unguarded(runner).query(sql) as Promise<Rows>;
}
