// Listens to what the sentinels announce about a failover, for sentinel-connection.ts.
// docs/adr/0054-following-a-planned-failover.md says why the `failoverDetector` of ioredis is not used.

import type { Redis } from 'ioredis';

import { warnOnce } from '../../../core/index.js';
import { messageOf, type RedisAddress } from './connection.js';

/** Only the sentinel that leads a failover publishes the first two. Each sentinel publishes the last. */
const SELECTED = '+selected-slave';
const PROMOTED = '+promoted-slave';
const SWITCHED = '+switch-master';

export interface FailoverListener {
  /** A replica is about to be promoted. From then on, it gets no writes of the old master. */
  onPromoting(): void;
  /**
   * Called once or twice for each sentinel.
   *
   * @param oldAddress `host:port`, as the sentinels write it
   */
  onPromoted(oldAddress: string, master: RedisAddress): void;
}

/** Connects to one sentinel, and reports the failovers of the master `name` until the caller disconnects it. */
export function watchSentinel(sentinel: Redis, name: string, listener: FailoverListener): void {
  sentinel.on('ready', () => void sentinel.subscribe(SELECTED, PROMOTED, SWITCHED).catch(warnIfDenied));
  sentinel.on('message', (channel: string, message: string) => {
    const words = message.split(' ');
    // A switch reads "<name> <old host> <old port> <host> <port>".
    // The others read "slave <id> <host> <port> @ <name> <old host> <old port>".
    const [master, oldHost, oldPort, host = '', port] =
      channel === SWITCHED ? words : [...words.slice(5), ...words.slice(2, 4)];
    if (master !== name) return;
    if (channel === SELECTED) listener.onPromoting();
    else listener.onPromoted(`${oldHost}:${oldPort}`, { host, port: Number(port) });
  });
  sentinel.connect().catch(() => undefined); // it goes on trying
}

/** Any other failure is that of a broken connection, which subscribes again when it is back. */
function warnIfDenied(error: unknown): void {
  if (!/^NOPERM|^NOAUTH|unknown command/.test(messageOf(error))) return;
  warnOnce('FAILOVER_NOT_FOLLOWED', {
    reason: 'A sentinel does not let the store subscribe to its announcements',
    advice:
      "Add +subscribe allchannels to the ACL of the store's user on each sentinel, and restart the application.",
  });
}
