import { once } from 'node:events';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';
import { json } from 'node:stream/consumers';

import { MongoClient } from 'mongodb';

import { Replica } from '../../compatibility/releases.js';
import { deferred } from '../../support/deferred.js';
import { eventually, until } from '../../support/eventually.js';
import {
  describeWithServers,
  type MongoReplicaSet,
  startMongoReplicaSet,
} from '../../support/servers/index.js';
import type { Commands } from './paying-process.js';

/** Where a payment is when the fault strikes. At a commit, the server has committed, and its reply is lost. */
const POINTS = ['reserve', 'reserve commit', 'charge', 'book', 'book commit'];

describeWithServers(['mongodb'], 'payments on three members of MongoDB', () => {
  let set: MongoReplicaSet;
  let owner: Replica<Commands>, survivor: Replica<Commands>;
  /** The payments that have yet to reach their point. There they wait for `struck`. */
  const stops = new Map<string, string>();
  let struck = deferred();
  /** The provider charges once for each idempotency key. */
  const charges = new Map<string, string>();

  async function reach([id, point, key]: [string, string, string?]): Promise<string> {
    if (key) charges.set(key, id);
    if (stops.get(id) === `${point} commit`) return 'lose the reply';
    if (stops.get(id)?.endsWith(point) && stops.delete(id)) await struck.promise;
    return key ?? '';
  }
  const provider = createServer((request, response) => {
    json(request)
      .then((body) => reach(body as never))
      .then(
        (text) => response.end(text),
        () => response.destroy(),
      );
  });

  async function startReplica() {
    const replica = new Replica<Commands>('present', 'test/stores/mongodb/paying-process.ts');
    await replica.do(
      'open',
      `${set.url}&w=1&heartbeatFrequencyMS=500`,
      `http://127.0.0.1:${(provider.address() as AddressInfo).port}`,
    );
    return replica;
  }

  beforeAll(async () => {
    await once(provider.listen(0, '127.0.0.1'), 'listening');
    set = await startMongoReplicaSet({ size: 3 });
    await set.admin({ appendOplogNote: 1, data: { ready: 1 }, writeConcern: { w: 3 } });
    survivor = await startReplica();
    owner = await startReplica();
  });
  afterAll(async () => {
    await Promise.all([owner.kill(), survivor.kill(), set.stop()]);
    provider.closeAllConnections();
    await once(provider.close(), 'close');
  });

  /** A fault may return its repair, which runs after the payments have ended. */
  const FAULTS: Record<string, () => Promise<(() => unknown) | void>> = {
    'lost commit replies': () => Promise.resolve(),
    'a paused replica': async () => {
      owner.signal('SIGSTOP');
      return () => owner.signal('SIGCONT');
    },
    'a step-down': async () => {
      await eventually(() => set.admin({ replSetStepDown: 2, secondaryCatchUpPeriodSecs: 1 }));
    },
    'a paused primary': async () => {
      const primary = await set.primary();
      primary.pause();
      return () => primary.resume();
    },
    'a killed replica': async () => {
      await owner.kill();
      owner = await startReplica();
    },
    'a killed primary and a killed replica': async () => {
      await Promise.all([(await set.primary()).kill(), owner.kill()]);
    },
  };

  it.each(Object.keys(FAULTS))('are charged and booked once across %s', async (fault) => {
    const ids = POINTS.map((point) => `${fault} at ${point}`);
    for (const [i, id] of ids.entries()) stops.set(id, POINTS[i]!);
    struck = deferred();
    const first = owner.do('pay', ids).catch(() => undefined);
    await until('each payment has reached its point', () => stops.size === 0);
    const repair = await FAULTS[fault]!();
    struck.resolve();
    const results = await survivor.do('pay', ids).finally(() => repair?.());
    expect(await first).toEqual(fault.includes('killed') ? undefined : results);

    const client = new MongoClient(set.url, { readConcernLevel: 'linearizable' });
    const ledger = await eventually(() =>
      client.db().collection('ledger').find().sort({ kind: -1 }).toArray(),
    ).finally(() => client.close());
    for (const [i, id] of ids.entries()) {
      expect([...charges].filter(([, paid]) => paid === id)).toEqual([[results[i], id]]);
      expect(ledger.filter((entry) => entry['id'] === id)).toMatchObject([
        { kind: 'reserve' },
        { kind: 'book', charge: results[i] },
      ]);
    }
  });
});
