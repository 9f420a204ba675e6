import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import { writeFile } from 'node:fs/promises';
import { connect } from 'node:net';
import { join } from 'node:path';

import type { Document } from 'mongodb';

import { eventually } from '../eventually.js';
import { startServer, type TestServer } from './private-server.js';

export interface MongoReplicaSet {
  /** Names all members and the database `app`. With a login, its user has only `readWrite` on that database. */
  readonly url: string;
  readonly members: readonly TestServer[];
  /** Waits until a member accepts writes. */
  primary(): Promise<TestServer>;
  /** Runs a command on the primary, as an administrator. */
  admin(command: Document): Promise<Document>;
  stop(): Promise<void>;
}

/** For `mongod` and `mongos`. */
export const COMMON_SETTINGS = [
  '--bind_ip=127.0.0.1',
  '--nounixsocket',
  '--quiet',
  '--setParameter=diagnosticDataCollectionEnabled=false',
  '--setParameter=enableTestCommands=1',
];

/** A standalone server, which has no transactions. Its URL names the database `app`. */
export function startMongoDb(args: readonly string[] = [], sharedKey = ''): Promise<TestServer> {
  return startServer({
    kind: 'mongodb',
    url: (host, port) => `mongodb://${host}:${port}/app`,
    prepare: ({ folder }) => writeFile(join(folder, 'key'), sharedKey, { mode: 0o600 }),
    command: ({ folder, port }) => ({
      program: 'mongod',
      args: [
        `--dbpath=${folder}`,
        `--port=${port}`,
        '--wiredTigerCacheSizeGB=0.25',
        ...COMMON_SETTINGS,
        ...args,
      ],
    }),
    checkReady: acceptsConnections,
  });
}

export async function acceptsConnections(host: string, port: number): Promise<void> {
  const socket = connect(port, host);
  await once(socket, 'connect').finally(() => socket.destroy());
}

/** Resolves once the set has a primary. One member is enough for transactions. */
export async function startMongoReplicaSet({ size = 1, login = false } = {}): Promise<MongoReplicaSet> {
  const members: TestServer[] = [];
  const stop = async (): Promise<void> => void (await Promise.all(members.map((member) => member.stop())));
  const primary = (): Promise<TestServer> => eventually(() => primaryOf(members));
  const root = login ? 'root:root-secret@' : '';
  try {
    const key = randomBytes(24).toString('hex');
    const args = ['--replSet=rs', '--oplogSize=64', ...(login ? ['--keyFile=key'] : [])];
    while (members.length < size) members.push(await startMongoDb(args, key));
    const hosts = members.map(({ host, port }) => `${host}:${port}`);
    await send(members[0]!, {
      replSetInitiate: {
        _id: 'rs',
        members: hosts.map((host, _id) => ({ _id, host })),
        settings: { electionTimeoutMillis: 3_000, heartbeatIntervalMillis: 500 },
      },
    });
    const first = await primary();
    if (login) {
      await send(first, { createUser: 'root', pwd: 'root-secret', roles: ['root'] });
      await send(first, { createUser: 'app', pwd: 'app-secret', roles: ['readWrite'] }, root, 'app');
    }
    const url = `mongodb://${login ? 'app:app-secret@' : ''}${hosts.join(',')}/app?replicaSet=rs`;
    return { url, members, primary, admin: async (command) => send(await primary(), command, root), stop };
  } catch (error) {
    await stop();
    throw error;
  }
}

async function primaryOf(members: readonly TestServer[]): Promise<TestServer> {
  for (const member of members)
    if (member.pid && (await send(member, { hello: 1 }))['isWritablePrimary']) return member;
  throw new Error('The replica set has no primary.');
}

/** Runs a command on this server, with a client of its own. */
export async function send(
  { host, port }: TestServer,
  command: Document,
  login = '',
  database = 'admin',
): Promise<Document> {
  const { MongoClient } = await import('mongodb'); // only the tests of MongoDB pay for loading it
  const client = new MongoClient(`mongodb://${login}${host}:${port}/?directConnection=true`);
  try {
    return await client.db(database).command(command);
  } finally {
    await client.close();
  }
}
