import { MongoClient } from 'mongodb';

import {
  describeWithServers,
  type MongoReplicaSet,
  startMongoReplicaSet,
} from '../../../support/servers/index.js';
import { API, testClaims } from './contract.js';
import { mongoBank } from './mongo-bank.js';
import { Programs } from './programs.js';

describeWithServers(['mongodb'], 'The claim of a FencedMongoDatabase', () => {
  let set: MongoReplicaSet;
  let client: MongoClient;
  beforeAll(async () => {
    set = await startMongoReplicaSet({ login: true });
    client = new MongoClient(set.url);
  });
  afterAll(() => client.close().finally(() => set.stop()));

  const bank = () => mongoBank(client, set.url);
  const programs = new Programs(bank);
  testClaims(programs, bank);

  it('keeps the signature that 1.7 reads', async () => {
    await programs.boot(API);
    const subject = 'keys account:<>';
    expect(await client.db().collection('lock_fence').find({ subject }).toArray()).toEqual([
      { _id: { subject }, subject, namespace: 'api', hasTables: false },
    ]);
  });
});
