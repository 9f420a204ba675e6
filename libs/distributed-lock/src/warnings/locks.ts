// The warnings about locks and their keys, sorted by code.

import type { Values, WarningEntries } from './entry.js';

/** A `pid` of 0 means that the session's id is unknown. */
const sessionName = (pid: string | number, noun = 'session'): string =>
  pid ? `${noun} ${pid}` : `a ${noun}`;

export const LOCK_WARNINGS = {
  // A locked method calls `fetch()` without a timeout, and could hold its lock for an hour
  FETCH_WITHOUT_TIMEOUT: {
    message: ({ method }: Values<'method'>) =>
      `${method}: it calls fetch() without a timeout, so one unresponsive server keeps the lock for an hour.`,
    fix: 'Write fetch(url, { signal: AbortSignal.timeout(10_000) }). lease.signal alone sets no timeout.',
  },
  // A key has an id that its column rewrites, such as `042` or a UUID without dashes
  KEY_REWRITTEN: {
    message: ({ key, column, stored }: Values<'key' | 'column' | 'stored'>) =>
      `The key "${key}" names the column ${column}, whose type reads that id as "${stored}". A caller with that spelling gets ` +
      'another lock for the same row, and inserts and upserts pass under both.',
    fix:
      'Convert the id to that spelling before it becomes a key. This changes the lock, so do not run the old and the new ' +
      'code side by side.',
  },
  // A hand-built key differs from the key that a template makes of the same values
  KEY_WRITTEN_BY_HAND: {
    message: ({ key, template, rendered }: Values<'key' | 'template' | 'rendered'>) =>
      `The lock key "${key}" was written by hand, and the template "${template}" makes "${rendered}" of the same values. These are two locks, so ` +
      'two owners may run concurrently.',
    fix: ({ template, names }: Values<'template' | 'names'>) =>
      `Use lockKey('${template}')({ ${names} }). If you do mean another lock, give it a template of its own.`,
  },
  // A locked route lacks `@Idempotent()`, so a retry runs it again
  LOCKED_ROUTE_NOT_IDEMPOTENT: {
    message: ({ method }: Values<'method'>) =>
      `${method}: a client that got no response retries its request, and the lock lets the second one in after the first.`,
    fix: 'Add @Idempotent().',
  },
  // An operator has released a lock by force
  LOCK_FORCE_RELEASED: {
    message: ({ key, holder, reason }: Values<'key' | 'holder' | 'reason'>) =>
      `"${key}" was force-released from ${holder}: ${reason}`,
    fix: '',
  },
  // A lock was lost. Its work is not stopped
  LOCK_LOST: {
    message: ({ key, duration, reason }: Values<'key' | 'duration' | 'reason'>) =>
      `Lock "${key}" was lost after ${duration}. ${reason} Work under it is notified through lease.signal, and is not ` +
      'stopped.',
    fix: ({ advice }: Values<'advice'>) => `${advice}`,
  },
  // A locked method writes, and nothing would reject its stale writes
  METHOD_UNFENCED: {
    message: ({ method }: Values<'method'>) =>
      `${method}: it writes, and nothing rejects its stale writes after its lock is lost.`,
    fix: ({ template, isPerTenant }: Values<'template'> & { readonly isPerTenant: boolean }) =>
      `With TypeORM, put @FencedBy('${template}') on the entity, with the name of its column in place of "column". Otherwise list ` +
      `'${template}' in the keys of your fenced database, and write in db.transaction().` +
      (isPerTenant ? " Ignore this if each tenant's database opens after the boot, and lists that key." : ''),
  },
  // A call asks for a lock that its own caller seems to hold
  NESTED_CALL_WAITS: {
    message: ({ key }: Values<'key'>) => `"${key}" may have to wait.`,
    fix: ({ advice }: Values<'advice'>) => `${advice}`,
  },
  // A key has no placeholder, so all calls of the method wait for each other
  ONE_LOCK_FOR_ALL: {
    message: ({ method, key }: Values<'method' | 'key'>) =>
      `${method}: all calls wait for each other, because the key "${key}" is the same for all of them.`,
    fix: ({ key }: Values<'key'>) =>
      `Put into the key what the call is about: '${key}:<id>'. Keep the key if the calls share data, such as the next document number.`,
  },
  // An in-process queue may run your function with another call's lock
  QUEUE_LOSES_CONTEXT: {
    message: ({ method, add, use }: Values<'method' | 'add' | 'use'>) =>
      `${method} hands a function to ${add}(), and the function ${use}. A queue may start it in the context of another call, ` +
      'and then it works with the lock of that call.',
    fix: ({ alternative }: Values<'alternative'>) =>
      `Write keepContext(…) around the queue where it is made${alternative}.`,
  },
  // The database has ended a session whose transaction was idle under a lock
  SESSION_IDLE: {
    message: ({ pid, key, idleLimitMs }: Values<'pid' | 'key' | 'idleLimitMs'>) =>
      `The database ended ${sessionName(pid)}: its transaction under lock "${key}" was idle for ${idleLimitMs} ms.`,
    fix: 'Move slow calls out of the transaction, or raise idleLimitMs. If it awaits a query that forgets tx, send that query through the transaction.',
  },
  // The library has terminated a stale owner's session, and so rolled back its transaction
  SESSION_TERMINATED: {
    message: ({ pid, key, token }: Values<'pid' | 'key' | 'token'>) =>
      `Terminated ${sessionName(pid, 'database session')}, a stale owner of lock "${key}" with token ${token}.`,
    fix: 'Its transaction was rolled back. Find out why its process was paused.',
  },
  // Work has gone on after it lost its lock, and its write was rejected
  STALE_WRITE_REJECTED: {
    message: ({ key, entity }: Values<'key' | 'entity'>) =>
      `Lock "${key}" was lost, and its work has gone on. A stale write (${entity}) was rejected.`,
    fix: 'The data is unchanged. Check what else that work has done, such as a mail.',
  },
} satisfies WarningEntries;
