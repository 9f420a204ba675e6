// The warnings about the guard, fenced databases and transactions, sorted by code.

import { type Values, type WarningEntries } from './entry.js';

/** The message text shared by the warnings about a write that breaks a rule of the guard. */
const VIOLATION = {
  message: ({
    entity,
    path,
    problem,
    site,
    count,
  }: Values<'entity' | 'path' | 'problem' | 'site' | 'count'>) =>
    `A write to ${entity} by ${path} ${problem}. It was not rejected. At: ${site}. Count: ${count}.`,
  fix: ({ fix }: Values<'fix'>) => `Fix: ${fix}`,
};

export const DATABASE_WARNINGS = {
  // A foreign key rule writes a fenced table without its lock
  CASCADE_UNGUARDED: VIOLATION,
  // Transactions of nestjs-cls lack the extensions of your Prisma client
  CLIENT_EXTENSIONS_SKIPPED: {
    message:
      'The Prisma client of clientToken has an extension or a wrapper that the client of prismaAdapter() lacks. So its tenant ' +
      'filters, policies or encryption are off in every transaction.',
    fix:
      'Give prismaAdapter() the client that clientToken names. If the extension only sets the tenant in a transaction of its own, ' +
      'leave it out, and wrap the adapter as in node_modules/nestjs-distributed-lock/docs/locks/tenants.md#row-level-security.',
  },
  // A fenced database is read-only at boot, so its locks fail until it accepts writes
  DATABASE_READ_ONLY: {
    message: ({ cause }: Values<'cause'>) =>
      `A fenced database that was writable at an earlier boot is read-only: ${cause}. ` +
      'The application has booted, but the locks of its entities fail until the database accepts writes.',
    fix: 'Make it writable, or point its address at the primary. The application needs no restart.',
  },
  // Observing mode found a setting that defeats the guard
  DATABASE_UNPROTECTED: VIOLATION,
  // A change to an entity of MikroORM was not saved, because another entity manager has it
  ENTITY_CHANGE_NOT_SAVED: {
    message: ({ change, origin }: Values<'change' | 'origin'>) =>
      `${change} has not been saved, because the entity belongs to ${origin}.`,
    fix: ({ fix }: Values<'fix'>) => String(fix),
  },
  // A fence was created under one of its locks, so that call's earlier reads may be stale
  FENCE_CREATED_LATE: {
    message: ({ lock }: Values<'lock'>) =>
      `A database's fence was created under its lock ${lock}. ` +
      "The lock's previous owner can still commit after what this call has read so far.",
    fix:
      'Call guardDataSource(), new FencedDatabase(), new FencedMongoDatabase() or fences.add() before the lock. For tenants, follow ' +
      'node_modules/nestjs-distributed-lock/docs/locks/tenants.md#one-database-per-tenant.',
  },
  // The idle limit cannot be set, so a frozen owner can block the next ones
  IDLE_LIMIT_UNAVAILABLE: {
    message:
      'The application cannot set wait_timeout on this database, perhaps because of a proxy. So an owner that is stopped or ' +
      'cut off inside a transaction blocks its successors until its connection ends.',
    fix:
      'Set wait_timeout on the server or the proxy. Then write guardDataSource(…, { idleLimitMs: false }), and this warning ' +
      'ends.',
  },
  // Reads may reach another server than writes or keep an old snapshot, or several nodes accept writes
  READS_MAY_BE_OLD: {
    message: ({ sign, consequence }: Values<'sign' | 'consequence'>) =>
      `A fenced database ${sign}. ${consequence}`,
    fix: ({ fix }: Values<'fix'>) => `${fix}`,
  },
  // A write under a lock may use a value that was read before the lock
  READ_BEFORE_LOCK: VIOLATION,
  // Observing mode let a transaction commit after the loss of its lock, because its fenced write changed nothing
  STALE_COMMIT: VIOLATION,
  // Observing mode let a stale write pass
  STALE_WRITE_PASSED: VIOLATION,
  // A program with another namespace or key has claimed a fenced table
  TABLE_CLAIMED: {
    message: ({ data, theirs, ours }: Values<'data' | 'theirs' | 'ours'>) =>
      `A program with ${theirs} has claimed ${data}. This one has ${ours}, and takes over within 12 s if the other has stopped.`,
    fix: 'Programs that write the same rows need one namespace and one key.',
  },
  // A call ended inside `@Transactional()`, which lacks its setup for this library
  TRANSACTION_UNPROTECTED: {
    message: ({ subject, library }: Values<'subject' | 'library'>) =>
      `${subject} ended inside a transaction of ${library} that is still open. So the next owner of a lock can read old rows, ` +
      'and a retry can replay a call that was rolled back.',
    fix: ({ advice }: Values<'advice'>) =>
      `${advice}: locks and records then last until COMMIT. Or begin the transaction inside @Locked and @Idempotent. This is ` +
      'reported once.',
  },
  // A call began inside a transaction whose COMMIT the library cannot see
  TRANSACTION_UNTRACKED: {
    message: ({ subject, library, hazard }: Values<'subject' | 'library' | 'hazard'>) =>
      `${subject} was called inside a transaction of ${library} that this library does not track. ${hazard}`,
    fix: ({ advice, exception }: Values<'advice' | 'exception'>) =>
      `${advice} Only if ${exception}, set its option outerTransaction: 'ignore'.`,
  },
  // A table has the write trigger, but no `@FencedBy`
  TRIGGER_WITHOUT_FENCED_BY: {
    message: ({ table, entity }: Values<'table' | 'entity'>) =>
      `The table ${table} has the write trigger, but ${entity} has no @FencedBy. So a write through TypeORM may pass without ` +
      'its lock, or be rejected under it.',
    fix: 'Add @FencedBy and a token column to the entity, or remove the trigger.',
  },
  // The guard cannot verify that a view would reject a stale write
  VIEW_UNCHECKED: {
    message: ({ view, column }: Values<'view' | 'column'>) =>
      `The guard cannot see where the view ${view} stores its column ${column}. A stale write is rejected only if each write passes ` +
      'that value on to a NOT NULL column.',
    fix: 'Check that, or map the entity to the table.',
  },
  // A locked call runs in an outer transaction, which may have read its rows before the lock
  WRITE_IN_OUTER_TRANSACTION: {
    message: ({ template, problem }: Values<'template' | 'problem'>) =>
      `A write under "${template}" ${problem}. It was not rejected.`,
    fix: ({ fix }: Values<'fix'>) => `Fix: ${fix}`,
  },
  // A write to a fenced entity ran in a transaction that its lock does not protect
  WRITE_IN_WRONG_TRANSACTION: VIOLATION,
  // A key of `FencedDatabase` has lost its write trigger. If it has never had one, the boot fails
  WRITE_TRIGGER_MISSING: {
    message: ({ key }: Values<'key'>) =>
      `No table of this database has the write trigger for "${key}". So a write that forgets tx is not fenced, and stays after a rollback.`,
    fix: ({ key, dialect }: Values<'key' | 'dialect'>) =>
      'Put the SQL of this command into a migration that runs before onModuleInit, with the names of your table and its columns: ' +
      `npx nestjs-distributed-lock schema ${dialect} --trigger TABLE --key '${key}'. It replaces the table's trigger. If the lock ` +
      `protects no table, no column has its value as text, or your host has no triggers, give FencedDatabase unguardedKeys: ['${key}'].`,
  },
  // A write to a fenced entity, such as raw SQL, could not be checked
  WRITE_UNGUARDABLE: VIOLATION,
  // A write to a fenced entity or document did not hold its lock
  WRITE_WITHOUT_LOCK: VIOLATION,
  // A write during a fenced transaction did not use its `tx`, so it is not fenced
  WRITE_WITHOUT_TX: {
    message: ({ operation }: Values<'operation'>) =>
      `${operation} was sent during db.transaction(), but not through its tx. It is not fenced, and a rollback does not undo it.`,
    fix:
      'Write through tx. If the write must survive a rollback, give it a db.transaction(work, { independent: true }). A ' +
      'caller with its own transaction must then lock first, and pass its lease to the locked method. If a ' +
      'queue started this for another caller, wrap the queue where it is made: keepContext(queue). ' +
      "Give MikroORM's REQUIRES_NEW the option clear: true.",
  },
} satisfies WarningEntries;
