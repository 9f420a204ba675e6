import { setTimeout as sleep } from 'node:timers/promises';

import { LeaderElection, LockService, storesAt } from 'nestjs-distributed-lock';

import { until } from '../../../support/eventually.js';
import { Opened } from '../../../support/opened.js';
import {
  describeWithServers,
  startConsul,
  startEtcd,
  startPostgres,
  startProxy,
  startRedis,
  startZooKeeper,
  type TestServer,
} from '../../../support/servers/index.js';

/** Until the candidate has connected and subscribed, and its wait counts as long. */
const SETTLE_MS = 8_000;

describeWithServers(
  ['redis', 'postgres', 'etcd', 'consul', 'zookeeper'],
  'a waiting leader candidate',
  () => {
    const opened = new Opened();

    async function replica(url: string): Promise<LockService> {
      const locks = opened.service((await storesAt(url, { createTables: true })).locks);
      await locks.open();
      return locks;
    }

    async function requestsPerMinute(server: TestServer, scheme: string) {
      let requests = 0;
      const relay = opened.server(await startProxy(server.port, () => (requests += 1)));
      const leader = await replica(scheme + server.url);
      const lease = await leader.acquire('feed');
      const elections = new LeaderElection(
        await replica(scheme + server.url.replace(`:${server.port}`, `:${relay.port}`)),
      );
      let hasLed = false;
      opened.atEnd(elections.lead('feed', () => Promise.resolve((hasLed = true))));
      await sleep(SETTLE_MS);
      requests = 0;
      await sleep(60_000);
      const perMinute = requests;
      const listed = (await leader.show('feed')).waiting.length;
      expect(hasLed).toBe(false);
      await lease.release();
      await until('the candidate leads', () => hasLed);
      return { kind: leader.runtime.storeNamed().kind, perMinute, listed };
    }

    it('sends at most 30 requests a minute, stays listed, and takes over', async () => {
      const stores = [
        [startRedis, ''],
        [startPostgres, ''],
        [startEtcd, 'etcd:'],
        [startConsul, 'consul:'],
        [startZooKeeper, ''],
      ] as const;
      const counts = await Promise.all(
        stores.map(async ([start, scheme]) => requestsPerMinute(opened.server(await start()), scheme)),
      );
      expect(counts.filter(({ perMinute }) => perMinute === 0 || perMinute > 30)).toEqual([]);
      expect(counts.map(({ listed }) => listed)).toEqual([1, 1, 0, 0, 0]); // only the first two list waiters
    });
  },
);
