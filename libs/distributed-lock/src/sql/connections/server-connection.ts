// Low-level handling of `pg` and `mysql2` connections: socket timeouts, forced closing and pooler detection. The
// drivers, the SQL stores and the fences use it.

/** A connection to MySQL is closed after this long without traffic. */
const SILENCE_MS = 10_000;
/** An unreachable server never confirms a close. Without a limit its sockets would keep the process alive. */
const CLOSE_TIMEOUT_MS = 500;

interface Stream {
  readonly writable?: boolean;
  readonly destroyed?: boolean;
  readonly localPort?: number;
  destroy(error?: Error): void;
  once(event: 'finish', listener: () => void): unknown;
  /** A tunnel that the application supplies as `extra.stream` may lack it. */
  setTimeout?(timeoutMs: number, listener?: () => void): void;
}

/** What the connections of `mysql2` and `pg` have in common. */
export interface ServerConnection {
  /** `mysql2` only. */
  readonly stream?: Stream;
  /** `pg` only. */
  readonly connection?: { readonly stream?: Stream };
  /** `pg` only: the backend process, as reported in the handshake. */
  readonly processID?: number;
  /** `mysql2` only: the session, as reported in the handshake. */
  readonly threadId?: number | null;
  on(event: string, listener: (payload: never) => void): unknown;
  destroy?(): void;
  end?(done: () => void): void;
}

const closed = new WeakSet<ServerConnection>();

/**
 * Adds socket timeouts to a new connection.
 *
 * They are added after the handshake, to the stream that the driver uses by then. With TLS that is not the TCP socket, and
 * destroying the TCP socket beneath it makes `mysql2` emit a second, unhandled error.
 */
export function supervise(connection: ServerConnection): void {
  connection.on('error', () => closed.add(connection)); // the pool replaces it, and a running statement rejects
  const stream = connection.stream ?? connection.connection?.stream;
  stream?.once('finish', () => setTimeout(() => stream.destroy(), CLOSE_TIMEOUT_MS).unref());
  // The pool of `pg` closes idle connections itself.
  connection.stream?.setTimeout?.(SILENCE_MS, () => cut(connection));
}

/** Keeps the socket's timeout from ending a statement before `timeoutMs`. The result, if any, restores that timeout. */
export function allowSilence({ stream }: ServerConnection, timeoutMs: number): (() => void) | undefined {
  if (timeoutMs <= SILENCE_MS) return undefined;
  stream?.setTimeout?.(0);
  return () => stream?.setTimeout?.(SILENCE_MS);
}

/** For a driver that reports a lost connection only to the running statement. */
export function noteClosed(connection: ServerConnection): void {
  closed.add(connection);
}

/** True if we, the network or the server have closed the connection. */
export function isClosed(connection: ServerConnection): boolean {
  return closed.has(connection) || (connection.stream ?? connection.connection?.stream)?.destroyed === true;
}

/** Closes a supervised connection without waiting for the server. It leaves its pool, and its running statement rejects. */
export function cut(connection: ServerConnection): void {
  if (!connection.end) return; // SQLite
  closed.add(connection);
  if (connection.destroy) {
    if (connection.stream?.writable) quitIfIdle(connection);
    // After its own `destroy()` alone, `mysql2` leaves a running statement pending forever.
    connection.stream?.destroy(new Error('the connection was closed before the database responded'));
    connection.destroy();
  } else {
    connection.end(() => undefined);
    connection.connection?.stream?.destroy();
  }
}

/**
 * Sends COM_QUIT, without which the server logs an aborted connection. Behind a running statement, it is never sent.
 *
 * A pooled connection of `mysql2` overrides `end()` to release itself, so this calls the method of its base class.
 */
function quitIfIdle(connection: ServerConnection): void {
  let base = connection;
  for (let link: object | null = base; link && 'end' in link; link = Reflect.getPrototypeOf(link))
    base = link as ServerConnection;
  base.end?.call(connection, () => undefined);
}

/**
 * Whether a connection to PostgreSQL goes through a pooler. The server reports its process number in the handshake, and a pooler reports
 * one of its own. Querying the number twice would prove nothing: an idle pooler responds from the same session.
 *
 * @param backendPid the result of `pg_backend_pid()` on that connection
 */
export function isBehindPooler(
  { processID }: Pick<ServerConnection, 'processID'>,
  backendPid: unknown,
): boolean {
  return Number(backendPid) !== processID;
}
