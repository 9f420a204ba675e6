import { consulStore } from 'nestjs-distributed-lock/consul';
import type { LockStoreHarness } from 'nestjs-distributed-lock/testing';

import { describeWithServers, startConsul, type ConsulServer } from '../../support/servers/index.js';
import { itConforms } from '../run-conformance.js';

/** Larger than any token of the stores that people move from. */
const OFFSET = 2_000_000_000_000_000;

describeWithServers(['consul'], 'the Consul store', () => {
  let server: ConsulServer;
  let harness: LockStoreHarness;

  beforeAll(async () => {
    server = await startConsul();
    harness = {
      connect: async () => {
        const store = consulStore({ url: server.url, tokenOffset: OFFSET });
        await store.open?.();
        return store;
      },
      evict: async (key) => void (await server.send('DELETE', pathOf(key))),
      restart: async () => {
        await server.kill();
        await server.start();
      },
      tokenFloor: () => OFFSET,
      tellsRemainingTime: false,
      endsLateByMs: 900, // sessions last twice their TTL, and their lock-delay a third. The TTL is 400 ms in the cases that wait for an expiry
      peek: async (key) => ((await server.send('GET', pathOf(key))) === undefined ? 'free' : 'taken'),
    };
  });
  afterAll(() => server.stop());

  itConforms(() => harness, 200);
});

/** Repeats the store's key encoding, as far as the keys that the cases inspect need it. */
function pathOf(key: string): string {
  return `kv/lock/${key.replaceAll(':', '.3A')}`;
}
