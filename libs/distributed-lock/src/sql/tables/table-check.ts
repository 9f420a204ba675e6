// Checks at boot that a table is usable, and explains how to fix it if not. The SQL stores and the fence of the
// adapters call it.

import {
  connectionFailure,
  LockConfigInvalidError,
  LockError,
  rootCauseMessage,
  sanitizedError,
  RESET_ADVICE,
} from '../../core/index.js';
import type { SqlDatabase } from '../connections/connection.js';
import type { TablePlace } from '../text/dialect.js';
import { createOnce } from '../connections/own-connections.js';
import { driverCode, isReadOnly } from '../connections/transient.js';

const BOOT_TIMEOUT_MS = 5_000;
const MISSING = /^(?:42|3F)...$|^SQLITE_ERROR$|^ER_(?:NO_SUCH_TABLE|BAD_FIELD_ERROR|NO_DB_ERROR)$/;
const DENIED = /^(?:42501|ER_\w+ACCESS_DENIED_ERROR)$/;
const AT_BOOT =
  'If your migrations run under a lock or in a lifecycle hook, let the store create its tables: store: { url, createTables: true }.';
const OWN_STORE = 'If you have set idempotency.store, write that there.';
const FENCE_AT_BOOT =
  'FencedDatabase checks it in onModuleInit(). If your migrations run later in the boot, let it create the table: ' +
  'database: sqlDatabase(url, { createTables: true }), from nestjs-distributed-lock/sql.';
const FENCE_TLS =
  'Check the host name. For a private CA, give FencedDatabase its PEM text: database: sqlDatabase(url, { tls: { ca } }), from ' +
  'nestjs-distributed-lock/sql. For a client certificate, add cert and key. If database is a pool, set these in its option ssl';
const USE_PRIMARY = 'Connect to the primary';

/** True if the database reports that a table or column is missing, or denies access to it. */
export function isMissingOrDenied(error: unknown): boolean {
  return MISSING.test(driverCode(error)) || isDenied(error);
}

/** True if the user lacks a privilege. */
export function isDenied(error: unknown): boolean {
  return DENIED.test(driverCode(error));
}

/** For errors about a missing table. */
function schemaHint({ dialect, schema }: TablePlace): string {
  return `Without TypeORM, print the SQL: npx nestjs-distributed-lock schema ${dialect}${schema ? ` --schema ${schema}` : ''}`;
}

/** A table that a store needs. */
interface OwnTable {
  readonly name: string;
  readonly keeps: 'lease' | 'idempotency' | 'journal' | 'fence';
  /** SQL that creates it. */
  readonly create: readonly string[];
  /** What a migration has to call. */
  readonly creator: string;
}

/**
 * The boot check of a store.
 *
 * @param check returns what is wrong with the table, or null
 * @throws {LockConfigInvalidError} the table cannot be used
 * @throws {StoreUnavailableError} the connection failed; names the cause
 */
export async function requireUsableTable(
  database: SqlDatabase,
  { name, keeps, create, creator }: OwnTable,
  check: (timeoutMs: number) => Promise<string | null>,
): Promise<void> {
  let cause: Error | undefined;
  if (database.createsTables)
    await createOnce(database, create).catch((error: unknown) => (cause = sanitizedError(error))); // the table may exist
  const ofStore = keeps === 'lease' ? AT_BOOT : `${AT_BOOT} ${OWN_STORE}`;
  const [atBoot, tlsAdvice] = keeps === 'fence' ? [FENCE_AT_BOOT, FENCE_TLS] : [ofStore];
  const otherWay = database.createsTables ? '' : ` ${atBoot}`;
  let advice = `Create it in a migration: ${creator}.${otherWay} ${schemaHint(database)}`;
  const problem = await check(BOOT_TIMEOUT_MS).catch((error: unknown) => {
    if (error instanceof LockError) throw error;
    if (isReadOnly(error)) return `this server is read-only. ${USE_PRIMARY}`;
    if (!isMissingOrDenied(error))
      throw connectionFailure(`The database of the table "${name}"`, error, [], tlsAdvice);
    // MySQL also denies access to a table that does not exist.
    if (DENIED.test(driverCode(error)))
      advice = `Grant the privileges listed in node_modules/nestjs-distributed-lock/docs/production/store/. If it is missing, create it in a migration: ${creator}. ${schemaHint(database)}`;
    return rootCauseMessage(error).replace(`. ${RESET_ADVICE}`, ''); // At boot, no test has run yet.
  });
  if (problem === null) return;
  const creation = cause ? `, and creating it failed: ${cause.message}` : '';
  const why = problem.endsWith(USE_PRIMARY) ? `${problem}.` : `${problem}${creation}. ${advice}`;
  throw new LockConfigInvalidError(`The ${keeps} table "${name}" cannot be used: ${why}`, { cause });
}
