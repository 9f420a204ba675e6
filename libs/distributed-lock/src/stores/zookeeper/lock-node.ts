// Creates and checks the ephemeral node that represents a lock. The ZooKeeper store calls it.

import { isSessionEnded, SessionEnded, type ZkConnection } from './zk-connection.js';
import {
  checkOf,
  hasZkCode,
  newNode,
  pathAndWatch,
  readStat,
  ZkCode,
  ZkError,
  ZkRequest,
  type SessionTicket,
  type ZkAuth,
  type ZkNode,
} from './zk-protocol.js';

/** The owner that is stored in a lock's node. */
interface LockOwner {
  readonly ownerId: string;
  readonly ticket: SessionTicket;
}

/**
 * The node path of a key. Punctuation and non-ASCII characters are encoded, so no key escapes the root, and no two keys
 * share a node.
 */
export function pathOf(root: string, key: string): string {
  return `${root}/${encodeURIComponent(Buffer.from(key).toString()).replace(/[.!~*'()]/g, hexOf)}`;
}

const hexOf = (sign: string): string => `%${sign.charCodeAt(0).toString(16).toUpperCase()}`;

/**
 * The node's data includes the session password, so that any process that knows the owner id can renew and release the
 * lock.
 */
export function ownerData(ownerId: string, { password }: SessionTicket): Buffer {
  return Buffer.from(JSON.stringify({ ownerId, password: password.toString('base64') }));
}

/** Null if the node is not a lock. */
export function ownerOf({ data, sessionId }: ZkNode): LockOwner | null {
  try {
    const { ownerId, password } = JSON.parse(data.toString()) as Record<string, unknown>;
    if (sessionId === 0n || typeof ownerId !== 'string' || typeof password !== 'string') return null;
    return { ownerId, ticket: { id: sessionId, password: Buffer.from(password, 'base64') } };
  } catch {
    return null; // not written by us
  }
}

/**
 * Creates the lock's node in the connection's session, and the root if it is missing. Null if the node already exists.
 */
export async function createLockNode(
  connection: ZkConnection,
  path: string,
  ownerId: string,
  where: { readonly root: string; readonly auth: ZkAuth | undefined },
  signal: AbortSignal,
): Promise<ZkNode | null> {
  const data = ownerData(ownerId, connection.ticket);
  const node = newNode(path, data, { ephemeral: true, owned: where.auth !== undefined });
  try {
    const reply = await connection.send(ZkRequest.create2, node, signal);
    reply.text();
    return readStat(reply, data);
  } catch (error) {
    if (hasZkCode(error, ZkCode.nodeExists)) return null;
    if (!hasZkCode(error, ZkCode.noNode)) throw sessionError(error);
    await createRoot(connection, where.root, signal);
    return createLockNode(connection, path, ownerId, where, signal);
  }
}

/** Creates the root and its ancestors as persistent nodes. */
export async function createRoot(connection: ZkConnection, root: string, signal: AbortSignal): Promise<void> {
  const names = root.split('/').slice(1);
  for (const [i] of names.entries()) {
    const path = `/${names.slice(0, i + 1).join('/')}`;
    const node = newNode(path, Buffer.alloc(0), { ephemeral: false, owned: false });
    try {
      await connection.send(ZkRequest.create, node, signal);
    } catch (error) {
      if (hasZkCode(error, ZkCode.nodeExists)) continue;
      if (!hasZkCode(error, ZkCode.noAuth)) throw error;
      // ZooKeeper checks the parent's ACL first, so the node may exist. Only the root itself has to be accessible.
      if (path !== root) continue;
      await connection.send(ZkRequest.exists, pathAndWatch(path, false), signal);
    }
  }
}

/**
 * Whether the node at the path belongs to the session of the connection. Keeps the session alive.
 *
 * A partitioned server may serve stale reads. So a transaction goes first. It changes nothing, but needs the leader and
 * a majority.
 */
export async function readOwnNode(
  connection: ZkConnection,
  path: string,
  signal: AbortSignal,
): Promise<boolean> {
  const agreed = connection.send(ZkRequest.multi, checkOf(path), signal).catch((error: unknown) => {
    if (!(error instanceof ZkError) || isSessionEnded(sessionError(error))) throw sessionError(error);
    // The node is missing, which fails the check. The read reports that too.
  });
  const read = connection.send(ZkRequest.exists, pathAndWatch(path, false), signal).then(
    (reply) => readStat(reply),
    (error: unknown) => {
      if (hasZkCode(error, ZkCode.noNode)) return null;
      throw sessionError(error);
    },
  );
  const [, node] = await Promise.all([agreed, read]);
  return node?.sessionId === connection.ticket.id;
}

/** Closes the session, which deletes its ephemeral nodes. */
export async function endSession(connection: ZkConnection, signal: AbortSignal): Promise<void> {
  await connection.send(ZkRequest.closeSession, undefined, signal);
  connection.destroy();
}

function sessionError(error: unknown): unknown {
  const ended = hasZkCode(error, ZkCode.sessionExpired) || hasZkCode(error, ZkCode.sessionUnknown);
  return ended ? new SessionEnded() : error;
}
