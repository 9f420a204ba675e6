// Sets the server's timeouts for idle transactions and lock waits on a session. The TypeORM guard, the adapters and the
// MySQL idempotency store use it.

/**
 * A statement that makes the server end the session if the client sends nothing for `limitMs`, or does not read a
 * response for that long. It lasts for the rest of the transaction, and returns one row. An existing
 * shorter limit stays. Without `limitMs` it changes nothing.
 *
 * @param columns further columns to select, beginning with a comma
 * @param parameters those of `columns`
 */
export function postgresIdleLimit(
  limitMs: number | undefined,
  columns = '',
  parameters: unknown[] = [],
): [sql: string, parameters: unknown[]] {
  if (limitMs === undefined) return [`SELECT 1${columns}`, parameters];
  const wanted = `$${parameters.length + 1}::text`;
  // If the server lacks the setting, the condition is NULL.
  const lowered = (name: string, unit = ''): string =>
    `CASE WHEN CAST(current_setting('${name}', true)${unit} AS interval) NOT BETWEEN '1ms' AND CAST(${wanted} AS interval) ` +
    `THEN set_config('${name}', ${wanted}, true) END AS ${name}`;
  // The server shows `tcp_user_timeout` in milliseconds, without a unit.
  const limits = `${lowered('idle_in_transaction_session_timeout')}, ${lowered('tcp_user_timeout', " || 'ms'")}`;
  return [`SELECT ${limits}${columns}`, [...parameters, `${Math.max(1, Math.floor(limitMs))}ms`]];
}

/**
 * How long MariaDB and MySQL wait for the next statement, for the rest of a statement, and for the client to read a
 * response.
 */
const SETTINGS = ['wait_timeout', 'net_read_timeout', 'net_write_timeout'];
/** Inside a transaction these override `wait_timeout`. 0 means no limit. */
const OF_MARIADB = [
  'idle_transaction_timeout',
  'idle_write_transaction_timeout',
  'idle_readonly_transaction_timeout',
];

/** A connection of mysql2, which sends its statements in order. */
export interface MysqlConnection {
  query(sql: string, done: (error: unknown) => void): unknown;
}

/** The current idle limit of each connection, in seconds. */
const limits = new WeakMap<object, number>();

/**
 * Makes the server end this connection and its transaction if the client is idle for `limitMs`, rounded to whole
 * seconds and at least one. An existing shorter limit stays. The caller need not wait, because the statement is sent
 * before the next one.
 *
 * Returns a function that restores the previous limits. Call it before the connection returns to its pool.
 */
export function limitMysqlIdling(connection: MysqlConnection, limitMs: number): (() => void) | undefined {
  const seconds = mysqlIdleSeconds(limitMs);
  const before = limits.get(connection);
  if (before !== undefined && before <= seconds) return undefined;
  setLimit(connection, seconds);
  return () => setLimit(connection, before);
}

export function mysqlIdleSeconds(limitMs: number): number {
  return Math.max(1, Math.round(limitMs / 1_000));
}

function setLimit(connection: MysqlConnection, seconds: number | undefined): void {
  if (seconds === undefined) limits.delete(connection);
  else limits.set(connection, seconds);
  // Errors are ignored: the boot check has reported if the limit cannot be set, and the limits of a lost connection end
  // with it.
  connection.query(mysqlIdleLimit(seconds), () => undefined);
}

/**
 * SQL that sets the idle limit, and saves the previous settings in user variables. Without `seconds`, it restores them.
 */
export function mysqlIdleLimit(seconds: number | undefined): string {
  const set = seconds === undefined ? restored : (name: string) => limited(name, seconds);
  return `SET ${SETTINGS.map(set).join(', ')} /*M!100300 , ${OF_MARIADB.map(set).join(', ')} */`;
}

function limited(name: string, seconds: number): string {
  return `@lock_${name} = ${former(name)}, SESSION ${name} = LEAST(${former(name)}, ${seconds})`;
}

function restored(name: string): string {
  return `SESSION ${name} = ${former(name)}, @lock_${name} = NULL`;
}

function former(name: string): string {
  return `CAST(IFNULL(@lock_${name}, @@SESSION.${name}) AS SIGNED)`;
}

interface Connection {
  query(sql: string): Promise<unknown>;
}

/** Makes the statement wait for row locks for `seconds` at most. MySQL treats zero as one second. */
export async function withMysqlLockLimit<T>(
  connection: Connection,
  seconds: number,
  statement: () => Promise<T>,
): Promise<T> {
  await connection.query(
    `SET @lock_wait_before = @@innodb_lock_wait_timeout, innodb_lock_wait_timeout = ${seconds}`,
  );
  const before = (): Promise<unknown> => connection.query('SET innodb_lock_wait_timeout = @lock_wait_before');
  try {
    const result = await statement();
    await before();
    return result;
  } catch (error) {
    await before().catch(() => undefined); // the connection is broken and its limit ends with it, so report the first error
    throw error;
  }
}
