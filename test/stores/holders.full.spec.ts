import { LockService } from 'nestjs-distributed-lock';
import { createLockTables } from 'nestjs-distributed-lock/typeorm';

import { databases } from '../support/databases.js';
import { expectLossLearned, startHolder, type Holder } from '../support/processes/holder.js';
import { describeWithServers } from '../support/servers/index.js';
import { lockStoreAt } from '../support/store-places.js';
import { lockServers } from '../support/stores.js';
import { succeed } from '../support/succession.js';

interface Started {
  readonly place: string;
  stop(): Promise<void>;
}

/** With a TTL that they all support. Consul's leases last longer, so it has its own tests. */
const kinds = [
  ...lockServers
    .filter(({ kind }) => kind !== 'consul')
    .map(({ kind, start, place }) => ({
      title: kind,
      servers: [kind],
      start: async (): Promise<Started> => {
        const server = await start();
        return { place: place(server.port), stop: () => server.stop() };
      },
    })),
  { title: 'a SQLite file', servers: [], start: sqliteFile },
];

const TTL_MS = 2_000;

describe.each(kinds)('a process that holds a lock on $title', ({ servers, start }) => {
  describeWithServers(servers, 'and gets into trouble', () => {
    let server: Started;
    let successor: LockService;
    let holder: Holder;

    beforeAll(async () => {
      server = await start();
      successor = new LockService({ stores: { default: lockStoreAt({ place: server.place }) } });
      await successor.open();
    });
    afterAll(async () => {
      await successor.close(0);
      await server.stop();
    });
    beforeEach(() => {
      holder = startHolder({ place: server.place, key: 'k', ttlMs: TTL_MS });
    });
    afterEach(() => holder.kill());

    it('by SIGKILL is succeeded within its ttl and a second', async () => {
      await holder.stopped();
      holder.kill();
      await (await succeed(successor, 'k', TTL_MS)).release();
    });

    it('by a pause beyond its TTL detects its loss at the first check, before it sends any command', async () => {
      await holder.stopped();
      const next = await successor.acquire('k', { waitMs: 60_000 });
      await expectLossLearned(holder, next);
    });
  });
});

async function sqliteFile(): Promise<Started> {
  const database = await databases.sqlite.start();
  await createLockTables(database.source());
  return database;
}
