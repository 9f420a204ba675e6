// The fixture of the specs that look at what a store does on its Redis server.
import { once } from 'node:events';

import { Redis } from 'ioredis';

import { startRedis, type RedisServer } from '../../support/servers/index.js';

export interface StoreOnServer<Store> {
  readonly server: RedisServer;
  /** A client of the test's own. */
  readonly raw: Redis;
  readonly store: Store;
}

/** Passes a store on a private server to `receive` before the first test. The server is empty in each test. */
export function useStoreOnServer<Store extends { close(): Promise<void> }>(
  create: (options: { url: string }) => Store,
  receive: (fixture: StoreOnServer<Store>) => void,
): void {
  let server: RedisServer, raw: Redis, store: Store;

  beforeAll(async () => {
    server = await startRedis();
    raw = new Redis(server.url);
    store = create({ url: server.url });
    receive({ server, raw, store });
  });
  beforeEach(async () => void (await raw.flushall()));
  afterAll(async () => {
    await store.close();
    raw.disconnect();
    await server.stop();
  });
}

/** The names of the commands that clients send to the server of `raw` during `work`. */
export async function commandsSent(raw: Redis, work: () => Promise<unknown>): Promise<string[]> {
  const monitor = await raw.monitor();
  const sent: string[] = [];
  const ended = new Promise<void>((resolve) => {
    monitor.on('monitor', (_time: string, [command = '']: string[], source: string) => {
      if (command === 'echo') resolve();
      else if (source !== 'lua') sent.push(command);
    });
  });
  await work();
  await raw.echo('end');
  await ended;
  monitor.disconnect();
  await once(monitor, 'end');
  return sent;
}
