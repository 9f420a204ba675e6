// Lets Prisma 8 give up a cursor whose session has ended, for prisma-8.ts.
//
// If the connection breaks while pg-cursor closes its portal, it never calls back. Prisma's ROLLBACK waits for that cursor.
// So a stale owner whose session we end would never return, and would keep its slot in the pool.

import type { EventEmitter } from 'node:events';

import { hasMethod } from '../adapter.js';

type Callback = (error?: unknown, rows?: unknown) => void;

interface Cursor {
  read: (count: number, callback: Callback) => void;
  close: (callback: Callback) => void;
}

/** Does nothing if `statement` is no cursor. Prisma waits for one callback at a time, and closes each cursor. */
export function closeWithSession(statement: unknown, client: EventEmitter): void {
  if (!hasMethod(statement, 'submit') || !hasMethod(statement, 'close')) return;
  const cursor = statement as Cursor;
  const [read, close] = [cursor.read.bind(cursor), cursor.close.bind(cursor)];
  let failure: Error | undefined;
  let latest: Callback | undefined;
  // Prisma's callbacks settle promises, so a second call does nothing.
  const onEnd = (): void => {
    failure = new Error('Connection terminated while a cursor was open');
    latest?.(failure);
  };
  client.once('end', onEnd);
  cursor.read = (count, callback) => {
    if (failure) return callback(failure);
    latest = callback;
    read(count, callback);
  };
  cursor.close = (callback) => {
    if (failure) return callback(failure);
    latest = callback;
    close((error) => {
      client.off('end', onEnd);
      callback(error);
    });
  };
}
