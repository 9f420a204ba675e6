// An application's client may resend a command whose reply was lost. This file keeps the second reply from misleading
// the stores. borrowed-connection.ts uses it.

import type { RedisClient, ResendCounter } from './connection.js';
import { isCluster } from './ioredis-topology.js';

/**
 * The responses by which a script says that it has found nothing to change. Its own first run may be the reason: a
 * repeated release finds no lock. All other responses are as true after a repeat as before.
 */
const AMBIGUOUS: readonly unknown[] = ['not-owner', 'refused', 'absent', 'taken'];

/** Call it for a command that may have run twice. Its reply then counts as lost, as on our own connections. */
export function rejectAmbiguousReply(reply: unknown): void {
  if ([reply].flat().some((response) => AMBIGUOUS.includes(response)))
    throw new Error(
      'The connection broke before the reply arrived, so the effect of the command is unknown.',
    );
}

/** An ioredis `Redis` or `Cluster`. Other clients may lack all of this. */
interface Observable {
  readonly status?: string;
  nodes?(): readonly Observable[];
  on?(event: string, listener: (node: Observable) => void): unknown;
}

/** A client gets our listeners only once, however many stores use it. */
const counters = new WeakMap<object, ResendCounter>();

/** ioredis resends the commands that were in flight when a connection broke. */
export function countBrokenConnections(given: RedisClient): ResendCounter {
  const known = counters.get(given);
  if (known) return known;
  const counter = { count: 0 };
  counters.set(given, counter);
  const watch = (connection: Observable): void => {
    let isReady = connection.status === 'ready';
    connection.on?.('ready', () => (isReady = true));
    connection.on?.('close', () => {
      if (isReady) counter.count += 1; // A failed connection has carried no script.
      isReady = false;
    });
  };
  const client = given as Observable;
  if (isCluster(given)) {
    client.nodes?.().forEach(watch);
    client.on?.('+node', watch);
  } else {
    watch(client);
  }
  return counter;
}
