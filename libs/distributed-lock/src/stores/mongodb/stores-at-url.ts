// What `storesAt()` returns for a URL of MongoDB: the stores, the checks of `doctor`, and the fence of `release --fence`.

import type { ConnectionOptions } from 'node:tls';

import type { InspectionTerms, OwnFence, ServerReport, StoresAt } from '../../addresses/index.js';
import { LockConfigInvalidError, storeFromFactory, systemClock } from '../../core/index.js';
import { claimNotes } from '../../fences/index.js';
import { FenceDocuments, needsReplicaSet } from './fence-documents.js';
import { loadMongoClient } from './load-driver.js';
import { MongoLockStore } from './lock-store.js';
import { MongoRecordStore } from './record-store.js';
import { BOOT_TIMEOUT_MS, MongoServer } from './server.js';

/** @throws {LockConfigInvalidError} the driver is not installed */
export async function storesInMongo(url: string, tls: ConnectionOptions | undefined): Promise<StoresAt> {
  await loadMongoClient();
  const connect = (): MongoServer => new MongoServer(url, tls);
  return {
    locks: storeFromFactory(() => new MongoLockStore(connect())),
    records: () => storeFromFactory(() => new MongoRecordStore(connect())),
    fence: () => forceReleaseFence(connect()),
    async inspect(terms) {
      const server = connect();
      return [await server.checking(() => inspect(server, terms)).finally(() => server.close())];
    },
  };
}

async function inspect(
  server: MongoServer,
  { keeps, connections, namespace }: InspectionTerms,
): Promise<ServerReport> {
  const { localTime, arbiters = [] } = await server.hello(BOOT_TIMEOUT_MS);
  const clockAheadMs = localTime.getTime() - systemClock.wallMs();
  const findings: string[] = [];
  const notes: string[] = [];
  if (!(await server.isReplicated(BOOT_TIMEOUT_MS)))
    (keeps === 'fences' ? findings : notes).push(needsReplicaSet(server));
  const fences = new FenceDocuments(server);
  if (keeps === 'fences') await fences.probe(BOOT_TIMEOUT_MS);
  if (connections?.hasFence && namespace)
    notes.push(...claimNotes(await fences.liveClaims().catch(() => []), namespace));
  if (arbiters.length > 0)
    notes.push(
      `${server.name} has an arbiter, which confirms no write. Locks may be unavailable while another member is down.`,
    );
  return { address: server.name, findings, notes, clockAheadMs };
}

/** Only the fence's document has the application's name for the lock store. */
function forceReleaseFence(server: MongoServer): OwnFence {
  const documents = new FenceDocuments(server);
  return {
    raise: () => Promise.resolve(), // no lock is acquired through this fence
    close: () => server.close(),
    async accept({ key, qualifiedKey, store, storeId, token }, timeoutMs) {
      const known = await documents.read(qualifiedKey, timeoutMs);
      if (!known || known.storeId.split(':')[0] !== storeId.split(':')[0])
        throw new LockConfigInvalidError(
          `The database has no fence for the lock "${qualifiedKey}" of this store, so it would reject no stale write. Nothing was ` +
            'released. Give the database of your FencedMongoDatabase, or omit --fence.',
          { key, store },
        );
      await documents.raise({ qualifiedKey, storeId: known.storeId, token, ownerId: '' }, timeoutMs);
    },
  };
}
