// The definition of the table `lock_fence`, and its SQL for each dialect. `FenceRows` and `FenceRaises` send these
// statements.

import type { FenceRow } from '../../transaction/index.js';
import { derivedTable, type MysqlOperation, type PostgresOperation } from '../batch/index.js';
import { type Dialect, NOW_MICROS, tableIn, type TablePlace, textLiteral } from '../text/dialect.js';

export const FENCE_TABLE = 'lock_fence';

/** The name of the table in SQL, such as `"billing"."lock_fence"`. Without a schema, the session's default applies. */
export function fenceTable(place: TablePlace): string {
  return tableIn(place, FENCE_TABLE);
}

/** Keys may contain personal data, so they are parameters, which logs and traces leave out. */
export function keyParameter(dialect: Dialect, key: string): [string | Buffer] {
  return [dialect === 'mysql' ? Buffer.from(key) : key];
}

export const KEY_PLACEHOLDER: Readonly<Record<Dialect, string>> = {
  postgres: 'CAST($1 AS text)',
  sqlite: '?',
  mysql: '?',
};

const standardColumns = (table: string): string =>
  `${table} ("key" text NOT NULL PRIMARY KEY, "store_id" text NOT NULL, "token" bigint NOT NULL, "owner_id" text NOT NULL)`;

const COLUMNS: Readonly<Record<Dialect, (table: string) => string>> = {
  // Rows change often, and no column that changes has an index. With free space in its page, such an update is cheap.
  postgres: (table) => `${standardColumns(table)} WITH (fillfactor = 70)`,
  sqlite: standardColumns,
  // Binary columns, because every collation treats some different texts as equal. A stored key has at most 512 bytes.
  mysql: (table) =>
    `${table} (\`key\` varbinary(512) NOT NULL PRIMARY KEY, \`store_id\` varbinary(255) NOT NULL, ` +
    '`token` bigint NOT NULL, `owner_id` varbinary(64) NOT NULL) ENGINE = InnoDB',
};

export function fenceTableSql(place: TablePlace): readonly string[] {
  return [`CREATE TABLE IF NOT EXISTS ${COLUMNS[place.dialect](fenceTable(place))}`];
}

export interface StoredFence extends FenceRow {
  /** As `storedKey()` writes it. */
  readonly key: string;
}

/** The SQL for the fence table, in the dialect of one database. Statements about one key take {@link keyParameter}. */
export interface FenceStatements {
  /**
   * Writes the row if its token is newer than the stored one. Does nothing from `untilMicros` on, by the clock of the
   * database.
   *
   * On PostgreSQL and SQLite it returns a row if the fence has this owner now. On MySQL the row has to be read afterwards.
   *
   * @param lockTimeoutMs PostgreSQL only. It ends with the statement's own transaction, also behind a pooler
   */
  raise(fence: FenceRow, untilMicros: number, lockTimeoutMs?: number): string;
  /** Selects `store_id`, `token` and `owner_id`. Some drivers return them as bytes. */
  readonly read: string;
  /** Like {@link read}. No other session can write the row until the transaction ends. */
  readonly pin: string;
  /** Changes nothing, but takes the write lock of the database. For SQLite, which cannot lock a row. */
  readonly touch: string;
  /** Removes the rows of stores with the same name and another kind: for `redis:default`, those of `memory:default`. */
  forgetOthers(storeId: string): string;
}

export function fenceStatements(dialect: Dialect, table: string): FenceStatements {
  return dialect === 'mysql' ? mysqlStatements(table) : standardStatements(dialect, table);
}

/** Returns `:default` for `redis:default`. */
function nameIn(storeId: string): string {
  return storeId.slice(storeId.indexOf(':'));
}

const UPDATE_IF_NEWER =
  'ON CONFLICT ("key") DO UPDATE SET "token" = excluded."token", "owner_id" = excluded."owner_id" ' +
  'WHERE fence."store_id" = excluded."store_id" AND (fence."token" < excluded."token" ' +
  `OR (fence."token" = excluded."token" AND fence."owner_id" IN (excluded."owner_id", '')))`;

function standardStatements(dialect: Dialect, table: string): FenceStatements {
  const text = (value: string): string => textLiteral(dialect, value);
  const key = KEY_PLACEHOLDER[dialect];
  const read = `SELECT "store_id", "token", "owner_id" FROM ${table} WHERE "key" = ${key}`;
  return {
    read,
    pin: dialect === 'postgres' ? `${read} FOR SHARE` : read,
    touch: `UPDATE ${table} SET "token" = "token" WHERE "key" = ${key}`,
    forgetOthers: (storeId) =>
      `DELETE FROM ${table} WHERE "store_id" LIKE ${text(`%${nameIn(storeId)}`)} AND "store_id" <> ${text(storeId)}`,
    raise: ({ storeId, token, ownerId }, untilMicros, lockTimeoutMs) =>
      `INSERT INTO ${table} AS fence ("key", "store_id", "token", "owner_id") ` +
      `SELECT ${key}, ${text(storeId)}, ${token}, ${text(ownerId)} WHERE ${NOW_MICROS[dialect]} < ${untilMicros} ` +
      (lockTimeoutMs ? `AND set_config('lock_timeout', '${lockTimeoutMs}', true) IS NOT NULL ` : '') +
      `${UPDATE_IF_NEWER} RETURNING "token"`,
  };
}

function mysqlStatements(table: string): FenceStatements {
  const text = (value: string): string => textLiteral('mysql', value);
  const key = KEY_PLACEHOLDER.mysql;
  // The token is read as text, because the application may have configured how its driver converts numbers.
  const read = `SELECT \`store_id\`, CAST(\`token\` AS CHAR) AS \`token\`, \`owner_id\` FROM ${table} WHERE \`key\` = ${key}`;
  return {
    read,
    pin: `${read} LOCK IN SHARE MODE`,
    touch: `UPDATE ${table} SET \`token\` = \`token\` WHERE \`key\` = ${key}`,
    forgetOthers: (storeId) =>
      `DELETE FROM ${table} WHERE \`store_id\` LIKE ${text(`%${nameIn(storeId)}`)} AND \`store_id\` <> ${text(storeId)}`,
    raise: ({ storeId, token, ownerId }, untilMicros) => {
      const [store, owner] = [text(storeId), text(ownerId)];
      return (
        `INSERT INTO ${table} (\`key\`, \`store_id\`, \`token\`, \`owner_id\`) ` +
        `SELECT ${key}, ${store}, ${token}, ${owner} FROM DUAL WHERE ${NOW_MICROS.mysql} < ${untilMicros} ` +
        mysqlUpdateIfNewer(store, String(token), owner)
      );
    },
  };
}

/** `ON DUPLICATE KEY UPDATE` has no WHERE, so each column has its own condition. The arguments are SQL. */
function mysqlUpdateIfNewer(store: string, token: string, owner: string): string {
  const isNewer =
    `\`store_id\` = ${store} AND ` +
    `(\`token\` < ${token} OR (\`token\` = ${token} AND \`owner_id\` IN (${owner}, '')))`;
  return (
    // MySQL sets columns from left to right. The owner comes first, because its condition needs the old token.
    `ON DUPLICATE KEY UPDATE \`owner_id\` = IF(${isNewer}, ${owner}, \`owner_id\`), ` +
    `\`token\` = IF(\`store_id\` = ${store}, GREATEST(\`token\`, ${token}), \`token\`)`
  );
}

/** A raise in a batch. It writes only a token above the purge floor, and only while that floor is known to hold. */
export interface BatchedRaise extends StoredFence {
  readonly floor: number;
  readonly untilMicros: number;
}

/** @param tokenFrom `grant`: the change before it has acquired the lease, and supplies its token */
export function postgresRaises(table: string, tokenFrom: 'item' | 'grant'): PostgresOperation {
  const columns = '"storeId" text, "ownerId" text, floor bigint, "untilMicros" bigint';
  return {
    table,
    keyColumn: 'key',
    ...(tokenFrom === 'item'
      ? { columns: `${columns}, token bigint` }
      : { columns, inherited: 'previous.token::bigint' }),
    write: (items) =>
      `INSERT INTO ${table} AS fence (key, store_id, token, owner_id) SELECT key, "storeId", token, "ownerId" FROM ${items} ` +
      `WHERE token > floor AND ${NOW_MICROS.postgres} < "untilMicros" ${UPDATE_IF_NEWER} RETURNING key`,
    result: 'changed.key IS NOT NULL AS ok',
  };
}

export function mysqlRaises(table: string): MysqlOperation<BatchedRaise> {
  return {
    table,
    keyColumn: '`key`',
    savesRead: true,
    async run(batch, raises) {
      const [items, parameters] = derivedTable(
        raises.map(({ key, storeId, token, ownerId, untilMicros }) => ({
          item_key: key,
          storeId,
          new_token: token,
          ownerId,
          untilMicros,
        })),
      );
      const sql =
        `INSERT INTO ${table} (\`key\`, store_id, token, owner_id) SELECT item_key, storeId, new_token, ownerId FROM ${items} ` +
        `WHERE ${NOW_MICROS.mysql} < untilMicros ${mysqlUpdateIfNewer('VALUES(store_id)', 'VALUES(token)', 'VALUES(owner_id)')}`;
      const rows = await batch.upsert(sql, parameters, 'store_id, CAST(token AS CHAR) AS token, owner_id');
      const fences = new Map(rows.map((row) => [String(row['key']), fenceRowOf(row)]));
      return raises.map(({ key, storeId, token, ownerId }) => {
        const fence = fences.get(key);
        return { key, ok: fence?.storeId === storeId && fence.token === token && fence.ownerId === ownerId };
      });
    },
  };
}

export function fenceRowOf(row: Readonly<Record<string, unknown>>): FenceRow {
  return { storeId: String(row['store_id']), token: Number(row['token']), ownerId: String(row['owner_id']) };
}
