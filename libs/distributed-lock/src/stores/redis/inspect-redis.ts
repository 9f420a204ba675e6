// Reports Redis settings that make locks unsafe. The CLI's `doctor` command calls it, through `inspect` of
// `storesAt()`.

import type { InspectionTerms, ServerReport } from '../../addresses/index.js';
import { systemClock } from '../../core/index.js';
import {
  linksToMasters,
  connectTo,
  readInfo,
  type RedisConnection,
  type RedisTarget,
} from './server/index.js';

const QUERY_TIMEOUT_MS = 5_000;

/**
 * Looks for what makes locks unsafe on a server, or on the masters of a cluster, beyond what `open()` of the store rejects.
 *
 * @example
 * const reports = await inspectRedis({ url: 'redis://localhost:6379' }, { minReplicas: 0 });
 */
export async function inspectRedis(
  place: RedisTarget,
  { minReplicas = 0 }: Pick<InspectionTerms, 'minReplicas'>,
): Promise<readonly ServerReport[]> {
  const link = connectTo(place, 'redisStore');
  try {
    await readInfo(link); // a cluster client discovers its masters with the first command
    return await Promise.all(linksToMasters(link).map((master) => inspectMaster(master, minReplicas)));
  } finally {
    await link.close();
  }
}

async function inspectMaster(
  master: Pick<RedisConnection, 'address' | 'send'>,
  minReplicas: number,
): Promise<ServerReport> {
  const { address } = master;
  const { aof_enabled: aofEnabled, connected_slaves: replicas = '0' } = await readInfo(master);
  const findings: string[] = [];
  if (aofEnabled === '0') {
    findings.push(
      `Redis at ${address} does not write locks to disk (appendonly no). After a restart all locks are gone, and a second owner ` +
        'begins while the first one is still running. Set appendonly yes.',
    );
  }
  if (Number(replicas) < minReplicas) {
    findings.push(
      `Redis at ${address} has ${replicas} replicas, and minReplicas is ${minReplicas}. No lock can be taken. Start its replicas, or ` +
        'lower minReplicas.',
    );
  } else if (Number(replicas) > 0 && minReplicas === 0) {
    findings.push(
      `Redis at ${address} has replicas (${replicas}), and locks do not wait for them. After a failover the newest locks may be gone, and a ` +
        'second owner begins. Write redisStore({ url, minReplicas: 1 }), and then: doctor --min-replicas 1.',
    );
  }
  return { address, findings, clockAheadMs: await clockAheadMs(master) };
}

async function clockAheadMs(master: Pick<RedisConnection, 'send'>): Promise<number> {
  const sentAtMs = systemClock.wallMs();
  const time = await master.send(QUERY_TIMEOUT_MS, (client) => client.eval("return redis.call('TIME')", 0));
  const [seconds, micros] = time as [unknown, unknown];
  return Number(seconds) * 1_000 + Number(micros) / 1_000 - (sentAtMs + systemClock.wallMs()) / 2;
}
