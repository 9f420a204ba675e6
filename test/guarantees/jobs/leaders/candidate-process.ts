import net, { type NetConnectOpts } from 'node:net';
import { setTimeout as sleep } from 'node:timers/promises';

import { LeaderElection, LockService, type Lease } from 'nestjs-distributed-lock';
import { guardDataSource } from 'nestjs-distributed-lock/typeorm';

import { databaseAt, lockStoreAt } from '../../../support/store-places.js';
import { Entry } from './entry.js';

/** `withdraw` and `campaign`: the commands that the test sends to a process. */
export type Order = 'withdraw' | 'campaign';

const [ledger = '', places = '{}', ways = '{}'] = process.argv.slice(2);
reachBy(JSON.parse(ways) as Record<number, number>);
const stores = Object.entries(JSON.parse(places) as Record<string, string>);

const dataSource = await databaseAt(ledger, {
  entities: [Entry],
  poolErrorHandler: () => undefined,
}).initialize();
const locks = new LockService({
  stores: Object.fromEntries(stores.map(([role, place]) => [role, lockStoreAt({ place })])),
  defaults: { ttlMs: 3_000 },
});
guardDataSource(dataSource, locks);
const elections = new LeaderElection(locks);

/** A leader that ignores its abort signal: it keeps writing until it is rejected. */
async function lead(role: string, { token }: Lease): Promise<void> {
  const entries = dataSource.getRepository(Entry);
  for (;;) {
    await entries.insert({ role, term: `${token}`, pid: process.pid });
    await sleep(100);
  }
}

/** Nodes of a cluster tell clients where the others are. This process goes there by its own network all the same. */
function reachBy(proxies: Record<number, number>): void {
  const { createConnection } = net;
  const byProxy = (options: NetConnectOpts): net.Socket =>
    createConnection(
      'port' in options ? { ...options, port: proxies[options.port] ?? options.port } : options,
    );
  net.createConnection = byProxy as typeof createConnection;
}

function campaign(): void {
  for (const [role] of stores)
    elections.lead(`leader of ${role}`, (lease) => lead(role, lease), { store: role, graceMs: 500 });
}

process.on('message', (order: Order) => {
  if (order === 'withdraw') void elections.close();
  else campaign();
});
process.once('disconnect', () => process.exit());
process.send?.('ready');
