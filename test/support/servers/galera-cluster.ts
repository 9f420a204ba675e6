import { chownSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';

import { createConnection, type RowDataPacket } from 'mysql2/promise';

import { until } from '../eventually.js';
import { locate } from './binaries.mjs';
import { freePort } from './free-port.js';
import { startMariaDbWith } from './mariadb-server.js';
import type { TestServer } from './private-server.js';

export interface GaleraCluster {
  readonly nodes: readonly [TestServer, TestServer];
  stop(): Promise<void>;
}

const CLUSTER_ID = '5ee99582-bb8d-11e2-b8e3-23de375c1d30';

/**
 * Two nodes of MariaDB that both accept writes; `stop()` them when done.
 *
 * They begin with the same data, and the second claims the position of the first. So it needs no state transfer, whose
 * scripts and programs a fetched server lacks.
 */
export async function startGalera(): Promise<GaleraCluster> {
  const started: TestServer[] = [];
  const stop = async (): Promise<void> => void (await Promise.all(started.map((node) => node.stop())));
  try {
    const address = `127.0.0.1:${await freePort()}`;
    started.push(await startNode(address, '', 0));
    await until('the first node is in sync', () => areSynced(started));
    // Founding the cluster was its first event.
    started.push(await startNode(`127.0.0.1:${await freePort()}`, address, 1));
    await until('both nodes are in sync', () => areSynced(started));
    return { nodes: started as [TestServer, TestServer], stop };
  } catch (error) {
    await stop();
    throw error;
  }
}

/** @param peer empty for the node that founds the cluster */
async function startNode(address: string, peer: string, position: number): Promise<TestServer> {
  const provider = [
    `gmcast.listen_addr=tcp://${address}`,
    `ist.recv_addr=127.0.0.1:${await freePort()}`,
    'gcache.size=16M',
    // A busy machine must not split the cluster.
    'evs.suspect_timeout=PT60S',
    'evs.inactive_timeout=PT90S',
    'evs.install_timeout=PT90S',
  ];
  return startMariaDbWith((folder, owner) => {
    const state = join(folder, 'data/grastate.dat');
    writeFileSync(state, `version: 2.1\nuuid: ${CLUSTER_ID}\nseqno: ${position}\nsafe_to_bootstrap: 1\n`);
    if (owner) chownSync(state, owner.uid, owner.gid);
    return [
      '--binlog-format=ROW',
      '--innodb-autoinc-lock-mode=2',
      '--wsrep-on=ON',
      `--wsrep-provider=${join(locate('galera')?.folder ?? '', '../lib/galera/libgalera_smm.so')}`,
      `--wsrep-provider-options=${provider.join(';')}`,
      `--wsrep-cluster-address=gcomm://${peer}`,
      `--wsrep-node-address=${address}`,
      '--wsrep-sst-method=skip',
      `--wsrep-start-position=${CLUSTER_ID}:${position}`,
    ];
  }, 'galera');
}

async function areSynced(nodes: readonly TestServer[]): Promise<boolean> {
  return (await Promise.all(nodes.map(isSynced))).every(Boolean);
}

async function isSynced({ host, port }: TestServer): Promise<boolean> {
  const connection = await createConnection({ host, port, user: 'root' });
  try {
    const [rows] = await connection.query<RowDataPacket[]>(
      "SHOW STATUS WHERE Variable_name IN ('wsrep_local_state_comment', 'wsrep_ready')",
    );
    return rows.map((row) => String(row['Value'])).join() === 'Synced,ON';
  } finally {
    await connection.end();
  }
}
