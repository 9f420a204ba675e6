// Behind a load balancer, the driver pins one connection to a session for its transaction or cursor. It does not check
// whether that connection is busy: two commands at once get each other's responses, and so do all later users of the
// connection. So its commands take turns here, and it never returns to the pool while one runs. See ADR 46.

import { setImmediate as nextIteration } from 'node:timers/promises';

import { wrapMethod } from '../../core/index.js';
import type { DriverClient, DriverConnection, DriverSession } from './driver.js';

/** The commands that run or wait on each connection that was ever pinned. */
const commandsByConnection = new WeakMap<DriverConnection, Set<Promise<unknown>>>();

/** The other functions need a session from here. Without a load balancer, they do nothing. */
export function startSession(client: DriverClient): DriverSession {
  const session = client.startSession();
  if (!session.loadBalanced) return session;
  wrapMethod(session, 'pin', (_, pin, connection) => {
    if (session.hasEnded) return; // a command that has timed out got its connection after all
    takeTurns(connection);
    pin(connection);
  });
  return session;
}

/** Resolves when no command runs on the session's connection, and their callers have seen the responses. */
export async function untilIdle(session: DriverSession): Promise<void> {
  while (isBusy(session)) {
    await Promise.allSettled(commandsOf(session));
    await nextIteration();
  }
}

export function isBusy(session: DriverSession): boolean {
  return commandsOf(session).length > 0;
}

/** Fails the running commands. The server may go on with the one that it has received. */
export function disconnect(session: DriverSession): void {
  session.pinnedConnection?.destroy();
}

/** Gives the session's connection back to the pool, which replaces it if it was busy. */
export async function releaseConnection(session: DriverSession): Promise<void> {
  if (!session.pinnedConnection) return;
  // A rejected command must leave the driver first. It would give the connection back too, when another caller has it.
  await nextIteration();
  if (isBusy(session)) disconnect(session);
  session.unpin({ force: true });
}

function commandsOf({ pinnedConnection }: DriverSession): readonly Promise<unknown>[] {
  return [...((pinnedConnection && commandsByConnection.get(pinnedConnection)) ?? [])];
}

function takeTurns(connection: DriverConnection): void {
  if (commandsByConnection.has(connection)) return;
  const commands = new Set<Promise<unknown>>();
  commandsByConnection.set(connection, commands);
  wrapMethod(connection, 'command', (_, send, ...args) => {
    const previous = [...commands].at(-1);
    const sendNow = (): Promise<unknown> => send(...args);
    const response = previous ? previous.then(sendNow, sendNow) : sendNow();
    commands.add(response);
    return response.finally(() => commands.delete(response));
  });
}
