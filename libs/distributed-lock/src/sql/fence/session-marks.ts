// Marks a PostgreSQL transaction with the locks that it runs under, so that the next owner can prove that it is stale.
// The TypeORM guard and the adapters write the marks, and `StaleSessions` reads them:
//
//   application_name = 'billing lock:3q2_7wAA.hp7ce1rb4k'     (hash of the key, fencing token in base 36)
//
// The name has room for two keys. With more it ends in `+`, and each further key is a pair of shared advisory locks.

import { type Lease, sha256 } from '../../core/index.js';
import { textLiteral } from '../text/dialect.js';

export type Owner = Pick<Lease, 'key' | 'template' | 'store' | 'qualifiedKey' | 'token'>;

/** A session as `pg_stat_activity` and `pg_locks` show it. */
export interface MarkedSession {
  readonly name: string;
  /** Its advisory locks, as a map from `classid` to `objid`. */
  readonly advisory: Readonly<Record<string, string>> | null;
}

const NAME_BYTES = 63;
export const KEYS_IN_NAME = 2;
/**
 * The most lock keys that one transaction records in its session, so that a later owner can identify it as stale. Keys
 * that do not fit into `application_name` take advisory locks. These use shared memory, of which the server reserves 64
 * entries for each connection by default.
 */
export const MOST_MARKED_KEYS = 32;
const WORD = 2 ** 32;

const SET_NAME = 'SHOW application_name; SET LOCAL';
const NEEDS_ESCAPING = /[^\w .,:+-]/;
const MARK = /(?:^| )lock:[\w-]{8}\.\w+(?:,[\w-]{8}\.\w+)?\+?$|(?:^| )lock:$/;

/**
 * The SQL that appends the mark (the keys and tokens of `owners`) to the session's `application_name`. It uses SET,
 * which takes no snapshot and so can be sent with BEGIN. SET cannot compute the new name from the current one, so the
 * caller passes the name that it expects the session to have. {@link replacedName} reads the actual previous name from
 * the response.
 */
export function nameMark(applicationName: string, owners: readonly Owner[]): string {
  const mark = markOf(owners);
  const name = (
    applicationName.replace(/[^ -~]/g, '?').slice(0, NAME_BYTES - mark.length) + mark
  ).trimStart();
  return `${SET_NAME} application_name = ${NEEDS_ESCAPING.test(name) ? textLiteral('postgres', name) : `'${name}'`}`;
}

export function hasNameMark(sql: string): boolean {
  return sql.includes(SET_NAME);
}

/**
 * Parses the response to the SQL of {@link nameMark}. Returns the session's previous `application_name` without the
 * suffix that names lock keys and tokens, and whether it had such a suffix.
 */
export function replacedName(response: unknown): { name: string; hadMark: boolean } | undefined {
  if (!Array.isArray(response)) return undefined;
  const results = response as readonly { readonly rows: readonly { readonly application_name?: string }[] }[];
  for (const { rows } of results) {
    const name = rows[0]?.application_name;
    if (name !== undefined) return { name: name.replace(MARK, ''), hadMark: MARK.test(name) };
  }
  return undefined;
}

/**
 * A SQL expression for the session's `application_name` with a suffix that names these locks' keys and tokens. It
 * replaces an earlier suffix. Evaluating it takes a snapshot, so use it only where the transaction is allowed to take
 * one.
 *
 * @param bind adds a parameter to the statement, and returns its placeholder
 */
export function markedNameSql(owners: readonly Owner[], bind: (value: string) => string): string {
  return nameWith(bind(markOf(owners)));
}

/**
 * A statement that appends these locks' keys and tokens to `application_name`, like {@link markedNameSql}. The suffix
 * is a parameter, so the SQL text is the same for every lock and can be prepared.
 */
export function markStatement(owners: readonly Owner[]): { sql: string; parameters: unknown[] } {
  return { sql: SET_MARK, parameters: [markOf(owners)] };
}

const SET_MARK = `SELECT set_config('application_name', ${nameWith('$1::text')}, true)`;

function nameWith(markSql: string): string {
  const name = "split_part(' ' || current_setting('application_name'), ' lock:', 1)";
  return `ltrim(left(${name}, ${1 + NAME_BYTES} - length(${markSql})) || ${markSql})`;
}

/** The suffix of `application_name` that names the keys and tokens. It needs no escaping in SQL. */
function markOf(owners: readonly Owner[]): string {
  const entries = owners
    .slice(0, KEYS_IN_NAME)
    .map((owner) => `${nameOf(owner)}.${owner.token.toString(36)}`);
  return ` lock:${entries.join(',')}${owners.length > KEYS_IN_NAME ? '+' : ''}`;
}

/**
 * The SQL that takes advisory locks to mark the keys that do not fit into `application_name`. Undefined if all keys
 * fit.
 */
export function advisoryMarks(owners: readonly Owner[]): string | undefined {
  const calls = owners.slice(KEYS_IN_NAME).flatMap((owner) => {
    const [high, low] = classesOf(owner);
    return [`${high | 0}, ${Math.floor(owner.token / WORD)}`, `${low | 0}, ${owner.token | 0}`];
  });
  if (calls.length === 0) return undefined;
  return `SELECT ${calls.map((call) => `pg_try_advisory_xact_lock_shared(${call})`).join(', ')}`;
}

/**
 * The fencing token under which `session` uses the key of `owner`, read from the session's name or advisory locks.
 * Undefined if the session is not marked with that key.
 */
export function markedToken({ name, advisory }: MarkedSession, owner: Owner): number | undefined {
  const [, token] = new RegExp(`[:,]${nameOf(owner)}\\.(\\w+)`).exec(name) ?? [];
  if (token) return parseInt(token, 36);
  const [high, low] = classesOf(owner).map((id) => advisory?.[id]);
  return name.endsWith('+') && high && low ? Number(high) * WORD + Number(low) : undefined;
}

function nameOf(owner: Owner): string {
  return hashOf(owner).slice(0, 8);
}

function classesOf(owner: Owner): readonly [number, number] {
  const hash = Buffer.from(hashOf(owner), 'base64url');
  return [hash.readUInt32BE(0), hash.readUInt32BE(4)];
}

const hashes = new WeakMap<Owner, string>();

/** Hashes the lock key together with the store's name, because tokens of two stores cannot be compared. */
function hashOf(owner: Owner): string {
  return hashes.getOrInsertComputed(owner, ({ store, qualifiedKey }) => sha256(`${store}\n${qualifiedKey}`));
}
