// The warnings about locks and their keys, sorted by code.

import type { Values, WarningEntries } from './entry.js';

/** A `pid` of 0 means that the session's id is unknown. */
const sessionName = (pid: string | number, noun = 'session'): string =>
  pid ? `${noun} ${pid}` : `a ${noun}`;

export const LOCK_WARNINGS = {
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
  // A call asks for a lock that its own caller seems to hold
  NESTED_CALL_WAITS: {
    message: ({ key }: Values<'key'>) => `"${key}" may have to wait.`,
    fix: ({ advice }: Values<'advice'>) => `${advice}`,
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
