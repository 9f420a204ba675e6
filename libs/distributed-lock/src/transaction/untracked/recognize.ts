// Recognizes the transaction objects of database libraries, for handles.ts. It imports and patches no library: it
// knows only member names.

import { types } from '../../core/index.js';

/** A transaction that no fence is known to track. It is open, or may be. */
export interface FoundTransaction {
  readonly library: string;
  /** Whether the caller's transaction is open: its library shows that, or the caller passes it for use. */
  readonly isProven: boolean;
  /** The object that all views and savepoints of this transaction share, as far as they show one. */
  readonly root: object;
  /** True if it may be the short transaction in which another caller flushes a shared unit of work. */
  readonly mayBeFlush?: boolean;
  /** True if it may be a view or savepoint of a tracked transaction, which its library does not show. */
  readonly hidesRoot?: boolean;
  /** True if the database aborts the second of two transactions that write one document, so that no update is lost. */
  readonly abortsOnConflict?: boolean;
  /** What a warning adds for this library. */
  readonly advice?: string | undefined;
}

export type TransactionLibrary =
  | 'Drizzle'
  | 'Knex'
  | 'Kysely'
  | 'MikroORM'
  | 'MongoDB'
  | 'pg'
  | 'postgres.js'
  | 'Prisma'
  | 'Sequelize'
  | 'TypeORM';

/** A transaction that is open, or may be. */
export interface Transaction extends FoundTransaction {
  readonly library: TransactionLibrary;
  /** The DataSource of a TypeORM transaction. */
  readonly dataSource?: unknown;
  /** True if it may look the same after its end. It is then only proven if the caller passes it as an argument of its own. */
  readonly hidesEnd?: boolean;
}

type Handle = Readonly<Record<PropertyKey, unknown>>;
type Reader = (handle: Handle) => Transaction | undefined;

export function transactionOf(value: unknown): Transaction | undefined {
  if (!isObject(value)) return undefined;
  try {
    if (typeof value === 'function') return ofKnex(value) ?? ofPostgresJs(value);
    const reader = readerOf(Object.getPrototypeOf(value) as object | null);
    if (reader) return reader(value);
    return types.isProxy(value) ? ofPrisma(value) : ofPrisma8(value);
  } catch {
    return undefined; // A proxy or a stub that throws is no evidence.
  }
}

/** A class is identified by members of its prototype, which neither JSON nor an object literal has. */
const CLASSES: readonly (readonly [members: readonly string[], read: Reader])[] = [
  [['startTransaction', 'getTable', 'enableSqlMemory'], ofQueryRunner],
  [['getRepository', 'withRepository', 'findOneBy'], (manager) => transactionOf(own(manager, 'queryRunner'))],
  [['createQueryBuilder', 'extend', 'findOneBy'], (repository) => transactionOf(own(repository, 'manager'))],
  [['isInTransaction', 'getTransactionContext', 'getUnitOfWork'], ofMikroOrm],
  [
    ['getEntityManager', 'findOneOrFail', 'nativeUpdate'],
    (repository) => transactionOf(own(repository, 'em')),
  ],
  [['inTransaction', 'withTransaction', 'advanceClusterTime'], ofMongoSession],
  [['afterCommit', 'prepareEnvironment', 'LOCK'], ofSequelize],
  [['isTransaction', 'selectFrom', 'withoutPlugins'], ofKysely],
  [['rollback', 'selectDistinct', 'transaction'], ofDrizzle],
  [['getTransactionStatus', 'escapeLiteral'], ofPgClient],
];

const readers = new WeakMap<object, Reader | null>();

function readerOf(prototype: object | null): Reader | null {
  if (prototype === null || prototype === Object.prototype) return null;
  let reader = readers.get(prototype);
  if (reader === undefined) {
    // Object.assign() turns a client's "__proto__" into a prototype, but JSON cannot give that a constructor.
    const isClass = typeof own(prototype, 'constructor') === 'function';
    const known = isClass
      ? CLASSES.find(([members]) => members.every((name) => name in prototype))
      : undefined;
    readers.set(prototype, (reader = known?.[1] ?? null));
  }
  return reader;
}

// Where it can, a reader first checks a field that the real constructor sets. So it calls no method of a mocked class.

function ofQueryRunner(runner: Handle): Transaction | undefined {
  const driver = own(runner, 'driver');
  if (!driver || runner['isReleased'] !== false || runner['isTransactionActive'] !== true) return undefined;
  // On SQLite all callers share one runner, so the transaction may be that of another caller.
  const isProven = own(driver, 'queryRunner') !== runner;
  return {
    library: 'TypeORM',
    isProven,
    root: runner,
    dataSource: runner['dataSource'] ?? runner['connection'],
  };
}

/** A fork with `keepTransactionContext` reports a transaction even after COMMIT, so its context decides. */
function ofMikroOrm(em: Handle): Transaction | undefined {
  if (!own(em, 'config') || call(em, 'isInTransaction') !== true) return undefined;
  const context = transactionOf(call(em, 'getTransactionContext'));
  if (!context) return undefined;
  const library = context.library === 'MongoDB' ? 'MongoDB' : 'MikroORM';
  return {
    ...context,
    library,
    hidesEnd: false,
    ...(isFlushing(em) && { isProven: false, mayBeFlush: true }),
  };
}

/** A flush puts its own transaction on the manager, which other callers may share. It computes these changes first. */
function isFlushing(em: Handle): boolean {
  const unitOfWork = call(em, 'getUnitOfWork') as Handle;
  return ['getChangeSets', 'getCollectionUpdates', 'getExtraUpdates'].some(
    (name) => [...(call(unitOfWork, name) as Iterable<unknown>)].length > 0,
  );
}

function ofMongoSession(session: Handle): Transaction | undefined {
  if (own(session, 'hasEnded') !== false || call(session, 'inTransaction') !== true) return undefined;
  return { library: 'MongoDB', isProven: true, abortsOnConflict: true, root: session };
}

/** `finished` is missing from Sequelize's types. */
function ofSequelize(transaction: Handle): Transaction | undefined {
  const root = outermost(transaction, 'parent');
  if (typeof own(root, 'id') !== 'string' || root['finished']) return undefined;
  return { library: 'Sequelize', isProven: true, root };
}

/** Only the result of `startTransaction()` says whether it has ended. */
function ofKysely(tx: Handle): Transaction | undefined {
  if (tx['isTransaction'] !== true || tx['isCommitted'] || tx['isRolledBack']) return undefined;
  // A savepoint of MikroORM 7 may belong to one of our transactions, and does not show which.
  const isProven = tx['isCommitted'] === false && !Object.hasOwn(tx, 'savepointName');
  return {
    library: 'Kysely',
    isProven,
    root: tx,
    hidesRoot: true,
    hidesEnd: tx['isCommitted'] === undefined,
  };
}

/** Nothing shows that a transaction of Drizzle has ended. */
function ofDrizzle(tx: Handle): Transaction | undefined {
  const session = own(tx, 'session');
  if (!isObject(session)) return undefined;
  // On postgres.js each savepoint has its own session, and the client belongs to one transaction. Other clients are pooled.
  const client = own(session, 'client');
  const root = isObject(client) && own(client, 'savepoint') ? client : session;
  return { library: 'Drizzle', isProven: false, hidesEnd: true, root };
}

/** The status belongs to whoever has borrowed the client now. */
function ofPgClient(client: Handle): Transaction | undefined {
  if (!own(client, 'connection') || call(client, 'getTransactionStatus') !== 'T') return undefined;
  // The error of a failed COMMIT arrives before the new status.
  if (own(client, 'readyForQuery') === false && own(client, '_activeQuery') === null) return undefined;
  return { library: 'pg', isProven: false, hidesEnd: true, root: client };
}

function ofKnex(trx: Handle): Transaction | undefined {
  if (own(trx, 'isTransaction') !== true || own(trx['client'], 'transacting') !== true) return undefined;
  if (call(trx, 'isCompleted') !== false) return undefined;
  return { library: 'Knex', isProven: true, root: outermost(trx, 'parentTransaction')['client'] as object };
}

function ofPostgresJs(sql: Handle): Transaction | undefined {
  if (!['savepoint', 'unsafe', 'typed'].every((name) => typeof own(sql, name) === 'function'))
    return undefined;
  return { library: 'postgres.js', isProven: false, hidesEnd: true, root: sql, hidesRoot: true };
}

const PRISMA_SCOPE = Symbol.for('prisma.client.transaction.scope_context');

/** A client without `$connect`. Newer versions have a private scope, which is empty once the transaction has ended. */
function ofPrisma(tx: Handle): Transaction | undefined {
  if (!('$executeRawUnsafe' in tx && '_engineConfig' in tx) || '$connect' in tx) return undefined;
  const depth = own(own(own(tx[PRISMA_SCOPE], 'scopeState'), 'stack'), 'length');
  if (depth === 0) return undefined;
  return {
    library: 'Prisma',
    isProven: depth !== undefined,
    hidesEnd: depth === undefined,
    root: tx,
    hidesRoot: true,
  };
}

/** The client has the same members, but does not inherit `invalidated`. */
function ofPrisma8(tx: Handle): Transaction | undefined {
  if (!Object.hasOwn(tx, 'nativeEnums') || typeof own(tx, 'transaction') !== 'function') return undefined;
  if (tx['invalidated'] !== false) return undefined;
  return { library: 'Prisma', isProven: true, root: tx, hidesRoot: true };
}

function outermost(handle: Handle, parentName: string): Handle {
  const parent = own(handle, parentName);
  return isObject(parent) ? outermost(parent, parentName) : handle;
}

/** Reads a data property, so that no getter of the application runs. */
export function own(object: unknown, name: string): unknown {
  return isObject(object) ? Object.getOwnPropertyDescriptor(object, name)?.value : undefined;
}

function call(handle: Handle, method: string): unknown {
  return (handle[method] as () => unknown)();
}

export function isObject(value: unknown): value is Handle {
  return typeof value === 'object' ? value !== null : typeof value === 'function';
}
