import { MongoClient } from 'mongodb';
import { LockService } from 'nestjs-distributed-lock';
import { mongodbStore } from 'nestjs-distributed-lock/mongodb';

import { Opened } from '../../support/opened.js';
import { describeWithServers, startMongoReplicaSet } from '../../support/servers/index.js';

describeWithServers(['mongodb'], 'a member of MongoDB that was paused', () => {
  const opened = new Opened();

  it('gets commands although the driver keeps the pause as its round-trip time', async () => {
    const client = new MongoClient(opened.server(await startMongoReplicaSet()).url);
    const locks = new LockService({ stores: { default: mongodbStore({ database: client }) } });
    try {
      await locks.open();
      for (const { description } of Reflect.get(client, 'topology').s.servers.values())
        description.minRoundTripTime = 60_000;
      expect(await locks.withLock('invoice:1', { waitMs: 2_000 }, () => 'ran')).toBe('ran');
    } finally {
      await locks.close(0);
      await client.close();
    }
  });
});
