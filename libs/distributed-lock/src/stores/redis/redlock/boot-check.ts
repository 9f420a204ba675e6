// Checks that the servers of a Redlock are reachable, distinct and safely configured. The store's `open()` calls it.

import {
  isLockError,
  LockConfigInvalidError,
  rootCauseMessage,
  StoreUnavailableError,
} from '../../../core/index.js';
import { readInfo, requireUsable, type ServerInfo } from '../server/index.js';
import { majorityOf } from './poll.js';
import type { RedlockNode } from './redlock-node.js';

/**
 * Checks every server once. A minority may be unavailable.
 *
 * @throws {StoreUnavailableError} no majority is reachable. The message names each unreachable server
 * @throws {LockConfigInvalidError} locks would not be safe on these servers. The message gives each reason and its fix
 */
export async function checkServers(nodes: readonly RedlockNode[], allowEviction: boolean): Promise<void> {
  const results = await Promise.allSettled(nodes.map(({ link }) => readInfo(link)));
  const faults: string[] = [];
  const unavailable: string[] = [];
  const infos = new Map<RedlockNode, ServerInfo>();
  for (const [i, node] of nodes.entries()) {
    const result = results[i];
    if (result?.status === 'fulfilled') infos.set(node, result.value);
    else if (result?.reason instanceof LockConfigInvalidError)
      faults.push(`${node.name}: ${result.reason.message}`);
    else unavailable.push(`${node.name}: ${rootCauseMessage(result?.reason)}`);
  }
  for (const [node, info] of infos) faults.push(...faultsOf(node, info, allowEviction));
  faults.push(...faultsAmong(infos));
  if (faults.length > 0)
    throw new LockConfigInvalidError(`redlockStore() cannot keep locks. ${faults.join(' ')}`);
  if (infos.size >= majorityOf(nodes.length)) return;
  throw new StoreUnavailableError(
    `${unavailable.length} of ${nodes.length} Redis servers did not respond (${unavailable.join('; ')}). ` +
      'Nothing was locked. Check that they run and the addresses are right.',
    { cause: results.find((result) => result.status === 'rejected')?.reason },
  );
}

function faultsOf(node: RedlockNode, info: ServerInfo, allowEviction: boolean): string[] {
  try {
    requireUsable(info, node.name, allowEviction);
    return [];
  } catch (error) {
    if (!isLockError(error)) throw error;
    return [error.message];
  }
}

/** A server under two addresses would vote twice. */
function faultsAmong(infos: ReadonlyMap<RedlockNode, ServerInfo>): string[] {
  const names = new Map<string, string>();
  return [...infos].flatMap(([node, { run_id: process }]) => {
    if (process === undefined) return [];
    const first = names.get(process);
    names.set(process, node.name);
    return first === undefined
      ? []
      : [`${first} and ${node.name} are the same server. Name servers that fail independently.`];
  });
}
