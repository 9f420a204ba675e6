// The statements of the lease table on MySQL and MariaDB. The lease table store and the named lock store run them.

import type { LockClaim, ReleaseRequest } from '../../../core/index.js';
import { affectedRows, driverCode, type MysqlOperation, NOW_MICROS, changesOf } from '../../../sql/index.js';
import {
  acquireResponseOf,
  type BatchedLeases,
  grantName,
  holderLookup,
  RETENTION_MICROS,
  type LeaseStatements,
  type Row,
  rowsOf,
} from './lease-statements.js';
import { updateWaitQueue, waitersOf } from './wait-queue.js';

const NOW = NOW_MICROS.mysql;
const MICROS_PER_MS = 1_000;

/**
 * The columns are those of PostgreSQL, with the time as a number. Keys and owner ids are bytes, since collations treat
 * different texts as equal.
 */
export function mysqlStatements(name: string): LeaseStatements {
  const table = `\`${name}\``;
  const isOld = `expires_at_us <= ${NOW} AND token < ${NOW} - ${RETENTION_MICROS}`;
  return {
    oldRows: { dialect: 'mysql', table, isOld, isStillOld: isOld },
    create: [
      `CREATE TABLE IF NOT EXISTS ${table} (\`key\` varbinary(512) NOT NULL PRIMARY KEY, owner_id varbinary(64), ` +
        'token bigint NOT NULL, expires_at_us bigint NOT NULL) ENGINE = InnoDB',
    ],
    batched: batchedLeases(table),
    async check(session) {
      const [found] = await rowsOf(session, CHECK, [name]);
      await session.query(`SELECT \`key\`, owner_id, token, expires_at_us FROM ${table} LIMIT 0`);
      if (Number(found?.['read_only']) === 1) return 'this server is read-only. Connect to the primary';
      if (found?.['engine'] !== 'InnoDB') return `its engine is ${String(found?.['engine'])}, not InnoDB`;
      return found['primary_key'] === 'key' ? null : 'its primary key is not the column key';
    },
    async tryAcquire(session, claim: LockClaim) {
      const { key, ownerId } = claim;
      await session.query(acquireStatement(table, 1), parametersOf(claim));
      const sql = `SELECT ${holderColumns(table)} FROM ${table} AS held WHERE \`key\` = ?`;
      const [row] = await rowsOf(session, sql, [Buffer.from(key)]);
      return acquireResponseOf(row && asSeenBy(ownerId, row));
    },
    updateWaitQueue: (session, change) => updateWaitQueue(session, 'mysql', table, change),
    look: holderLookup('mysql', table, `(expires_at_us - ${NOW}) / ${MICROS_PER_MS}`),
    async renew(session, claims) {
      const response = await session.query(
        renewStatement(table, claims.length),
        claims.flatMap(parametersOf),
      );
      if (affectedRows(response) === claims.length)
        return new Set(claims.map(({ ownerId, key }) => grantName(ownerId, key)));
      const sql = `SELECT \`key\`, owner_id FROM ${table} FORCE INDEX (PRIMARY) WHERE expires_at_us > ${NOW} AND \`key\` IN (?)`;
      const rows = await rowsOf(session, sql, [claims.map(({ key }) => Buffer.from(key))]);
      return new Set(rows.map((row) => grantName(row['owner_id'], row['key'])));
    },
    async lockedKeys(session, keys) {
      const read = async (locking: string): Promise<string[]> => {
        const sql = `SELECT \`key\` FROM ${table} FORCE INDEX (PRIMARY) WHERE \`key\` IN (?) ${locking}`;
        const rows = await rowsOf(session, sql, [keys.map((key) => Buffer.from(key))]);
        return rows.map((row) => String(row['key']));
      };
      try {
        const unlocked = new Set(await read('FOR UPDATE SKIP LOCKED'));
        return unlocked.size === keys.length ? [] : (await read('')).filter((key) => !unlocked.has(key));
      } catch (error) {
        if (driverCode(error) === 'ER_PARSE_ERROR') return []; // MariaDB 10.5 and MySQL 5.7 cannot skip locked rows.
        throw error;
      }
    },
    async release(session, request) {
      const keepUs = microsOf(request.keepForMs);
      // A released row expires at time 0, so that it does not count as held again if the clock is set back.
      const sql =
        `UPDATE ${table} SET owner_id = NULL, expires_at_us = ${keepUs > 0 ? `${NOW} + ${keepUs}` : '0'} ` +
        `WHERE \`key\` = ? AND owner_id = ? AND expires_at_us > ${NOW}`;
      return affectedRows(await session.query(sql, namesOf(request))) === 1;
    },
  };
}

function batchedLeases(table: string): BatchedLeases {
  const base = { table, keyColumn: '`key`' };
  const acquire: MysqlOperation<LockClaim> = {
    ...base,
    async run(batch, claims) {
      // Not RETURNING: inside a write, the subquery for the waiters would be a locking read.
      await batch.write(acquireStatement(table, claims.length), claims.flatMap(parametersOf));
      const claimants = new Map(claims.map(({ key, ownerId }) => [key, ownerId]));
      const rows = await batch.select(holderColumns(table));
      return rows.map((row) => asSeenBy(claimants.get(String(row['key'])), row));
    },
  };
  const release: MysqlOperation<ReleaseRequest> = {
    ...base,
    async run(batch, requests) {
      // An UPDATE only counts its rows, and a freed row no longer names its owner. So the owners are read first.
      const rows = await batch.select(`IF(expires_at_us > ${NOW}, owner_id, NULL) AS holder`);
      const grants = new Set(rows.map((row) => grantName(row['holder'], row['key'])));
      const held = requests.filter(({ ownerId, key }) => grants.has(grantName(ownerId, key)));
      if (held.length === 0) return [];
      await batch.update(
        held.map(({ key, ownerId }) => ({ item_key: key, claimant: ownerId })),
        'owner_id = NULL, expires_at_us = 0',
        'owner_id = claimant',
      );
      // A lease that was taken over since the read was still held when its release began, and has ended as well.
      return held.map(({ key }) => ({ key, ok: true }));
    },
  };
  return {
    acquire: (claim) => changesOf(acquire, claim),
    release: (request) => (request.keepForMs > 0 ? [] : changesOf(release, request)),
  };
}

function holderColumns(table: string): string {
  const waiters = waitersOf('mysql', table, 'held.`key`');
  return `owner_id, CAST(token AS CHAR) AS token, expires_at_us - ${NOW} AS remaining_us, ${waiters} AS waiters`;
}

/** Turns {@link holderColumns} into the row for `acquireResponseOf()`. Only the holder gets the token. */
function asSeenBy(ownerId: string | undefined, row: Row): Row {
  if (String(row['owner_id']) === ownerId) return row;
  return { key: row['key'], remaining_ms: Number(row['remaining_us']) / MICROS_PER_MS };
}

const CHECK =
  'SELECT @@global.read_only AS read_only, t.ENGINE AS engine, GROUP_CONCAT(k.COLUMN_NAME) AS primary_key ' +
  'FROM information_schema.TABLES t LEFT JOIN information_schema.KEY_COLUMN_USAGE k ' +
  'ON k.TABLE_SCHEMA = t.TABLE_SCHEMA AND k.TABLE_NAME = t.TABLE_NAME ' +
  "AND k.CONSTRAINT_NAME = 'PRIMARY' WHERE t.TABLE_SCHEMA = DATABASE() AND t.TABLE_NAME = ? GROUP BY t.ENGINE";

/**
 * ON DUPLICATE KEY UPDATE assigns from left to right. So the token and the owner see the old expiry, and the expiry
 * sees the new owner.
 */
function acquireStatement(table: string, count: number): string {
  const values = Array<string>(count).fill(`(?, ?, ${NOW}, ${NOW} + ?)`);
  return `
    INSERT INTO ${table} (\`key\`, owner_id, token, expires_at_us) VALUES ${values.join(', ')}
    ON DUPLICATE KEY UPDATE
      token = IF(expires_at_us <= ${NOW}, GREATEST(token + 1, ${NOW}), token),
      owner_id = IF(expires_at_us <= ${NOW}, VALUES(owner_id), owner_id),
      expires_at_us = IF(owner_id = VALUES(owner_id), VALUES(expires_at_us), expires_at_us)`;
}

/** The optimizer would scan a table that it takes for small, and so lock the rows of other keys. */
function renewStatement(table: string, count: number): string {
  const claims = ['SELECT ? AS claimed_key, ? AS claimant, ? AS ttl_us'];
  for (let i = 1; i < count; i += 1) claims.push('SELECT ?, ?, ?');
  return `
    UPDATE (${claims.join(' UNION ALL ')}) AS claim STRAIGHT_JOIN ${table} AS held FORCE INDEX (PRIMARY)
      ON held.\`key\` = claim.claimed_key AND held.owner_id = claim.claimant
    SET held.expires_at_us = ${NOW} + claim.ttl_us WHERE held.expires_at_us > ${NOW}`;
}

function parametersOf(claim: LockClaim): unknown[] {
  return [...namesOf(claim), microsOf(claim.ttlMs)];
}

/** As bytes, which the driver writes in hexadecimal, so that neither a character set nor escaping affects them. */
function namesOf({ key, ownerId }: Pick<LockClaim, 'key' | 'ownerId'>): Buffer[] {
  return [Buffer.from(key), Buffer.from(ownerId)];
}

function microsOf(durationMs: number): number {
  return Math.ceil(durationMs * MICROS_PER_MS);
}
