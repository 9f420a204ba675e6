// Compares a lock in MongoDB with a hand-made findOneAndUpdate lock, at the same write concern. It takes about 45 seconds:
//   node test/support/processes/run-typescript.mjs bench/mongodb.mjs
import { randomUUID } from 'node:crypto';

import { MongoClient } from 'mongodb';
import { LockService } from 'nestjs-distributed-lock';
import { mongodbStore } from 'nestjs-distributed-lock/mongodb';

import { startMongoReplicaSet } from '../test/support/servers/mongodb-server.js';
import { figureOf, interleave, median, runRound } from './setup/rounds.mjs';

const EFFORT = { rounds: 7, roundMs: 1_000, slices: 4 };
const WARM_UP_MS = 4_000;
const KEYS = 1_000;
const TTL_MS = 15_000;

const set = await startMongoReplicaSet();
const client = new MongoClient(set.url);
const locks = new LockService({ stores: { default: mongodbStore({ database: set.url }) } });
const plain = client.db().collection('plain_lock', { writeConcern: { w: 'majority', journal: true } });
let serial = 0;
const nextKey = () => `invoice:${(serial += 1) % KEYS}`;

/** It has no token and no timeout, and trusts the client's clock. A busy key would fail with a duplicate key error. */
async function handMade() {
  const [_id, owner] = [nextKey(), randomUUID()];
  const $set = { owner, expiresAt: new Date(Date.now() + TTL_MS) };
  await plain.findOneAndUpdate({ _id, expiresAt: { $lte: new Date() } }, { $set }, { upsert: true });
  await plain.deleteOne({ _id, owner });
}

const contenders = [
  { name: 'plain', call: handMade },
  { name: 'library', call: () => locks.withLock(nextKey(), { ttlMs: TTL_MS }, () => undefined) },
];

try {
  await locks.open();
  for (const { call } of contenders) await runRound(call, 16, WARM_UP_MS);
  console.log(`MongoDB ${(await set.admin({ buildInfo: 1 })).version}, one member, Node ${process.version}`);
  for (const inFlight of [1, 16]) {
    const rates = await interleave(contenders, EFFORT, async ({ call }, forMs) => {
      const startedAtMs = performance.now();
      const { sent } = await runRound(call, inFlight, forMs);
      return (1_000 * sent) / (performance.now() - startedAtMs);
    });
    const { figure, low, high } = figureOf(rates.library.map((rate, i) => rate / rates.plain[i]));
    console.log(
      `${inFlight} in flight: library ${median(rates.library).toFixed(0)}/s, hand-made ${median(rates.plain).toFixed(0)}/s, ` +
        `ratio ${figure.toFixed(2)} (quartiles ${low.toFixed(2)} to ${high.toFixed(2)})`,
    );
  }
} finally {
  await Promise.all([locks.close(0), client.close()]);
  // The test server does not keep the process alive while it stops.
  const keepAlive = setInterval(() => undefined, 1_000);
  await set.stop().finally(() => clearInterval(keepAlive));
}
