// A private MongoDB replica set of one member, for one benchmark.
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

import { MongoClient } from 'mongodb';

import { adviceFor, locate } from '../../test/support/servers/binaries.mjs';
import { CPUS, spawnOn } from './processes.mjs';
import { freePort } from './redis-server.mjs';

/** @returns {Promise<{ url: string, stop(): Promise<void> }>} */
export async function startMongoDb() {
  const binaries = locate('mongodb');
  if (!binaries) throw new Error(adviceFor('mongodb'));
  const port = await freePort();
  const host = `127.0.0.1:${port}`;
  const folder = mkdtempSync(join(tmpdir(), 'lock-bench-'));
  const args = [
    `--dbpath=${folder}`,
    `--port=${port}`,
    '--bind_ip=127.0.0.1',
    '--nounixsocket',
    '--replSet=rs',
  ];
  const server = spawnOn(CPUS?.server ?? null, join(binaries.folder, 'mongod'), args, { stdio: 'ignore' });
  const gone = once(server, 'exit');
  const stop = async () => {
    server.kill('SIGKILL');
    await gone;
    rmSync(folder, { recursive: true, force: true });
  };
  const client = new MongoClient(`mongodb://${host}/admin?directConnection=true`);
  try {
    await client.db().command({ replSetInitiate: { _id: 'rs', members: [{ _id: 0, host }] } });
  } catch (error) {
    await stop();
    throw error;
  } finally {
    await client.close();
  }
  return { url: `mongodb://${host}/?replicaSet=rs`, stop };
}
