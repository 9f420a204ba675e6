import { MongoClient } from 'mongodb';

import {
  describeWithServers,
  type MongoReplicaSet,
  startMongoReplicaSet,
} from '../../../support/servers/index.js';
import { testClaims } from './contract.js';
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
});
