// Compares the table "Features by store" of docs/production/stores.md with the stores, opened on their servers.
import { readFileSync } from 'node:fs';
import { join } from 'node:path';

import { storesAt, type LockOptions } from 'nestjs-distributed-lock';

import { REPOSITORY } from '../architecture/repository-files.js';
import { databases } from '../support/databases.js';
import { Opened } from '../support/opened.js';
import { describeWithServers, startRedis } from '../support/servers/index.js';
import { lockServers, sessionLocks, type LockServer } from '../support/stores.js';

const opened = new Opened();
const ROWS: Record<LockServer['kind'], string> = {
  redis: 'Redis',
  postgres: 'PostgreSQL',
  mariadb: 'MySQL, MariaDB',
  mysql: 'MySQL, MariaDB',
  mongodb: 'MongoDB',
  etcd: 'etcd',
  zookeeper: 'ZooKeeper',
  consul: 'Consul',
};

const MARKER_LIMITS: Record<number, string> = {
  [Infinity]: 'as needed',
  86_400_000: 'one day',
  120_000: 'session timeout', // as the tests configure ZooKeeper
};

interface Case {
  readonly row: string;
  readonly servers: readonly LockServer['kind'][];
  readonly url: () => Promise<string>;
}

function onServer(row: string, { kind, start, place }: LockServer): Case {
  const url = async () => (kind === 'etcd' ? 'etcd:' : '') + place(opened.server(await start()).port);
  return { row, servers: [kind], url };
}

const redisUrl = async () => opened.server(await startRedis()).url;

const CASES: readonly Case[] = [
  ...lockServers.map((server) => onServer(ROWS[server.kind], server)),
  ...sessionLocks.map((server) => onServer('SQL session locks', server)),
  { row: 'Memory', servers: [], url: async () => 'memory:' },
  {
    row: 'SQLite',
    servers: [],
    url: async () => `sqlite:${opened.server(await databases.sqlite.start()).place}`,
  },
  {
    row: 'Redlock',
    servers: ['redis'],
    url: async () => `redlock:${(await Promise.all([0, 1, 2].map(redisUrl))).join()}`,
  },
];

function documented(): Record<string, string | undefined>[] {
  const page = readFileSync(join(REPOSITORY, 'docs/production/stores.md'), 'utf8');
  const section = page.split('\n## ').find((one) => one.startsWith('Features by store')) ?? '';
  const [columns = [], , ...rows] = (section.match(/^\|.*/gm) ?? []).map((line) =>
    line.split(/ *\| */).slice(1, -1),
  );
  return rows.map((cells) => Object.fromEntries(columns.map((column, i) => [column, cells[i]])));
}

async function featuresAt(url: string): Promise<Record<string, string>> {
  const at = await storesAt(url);
  const [store, records] = [at.locks, at.records?.()];
  opened.atEnd(async () => records?.close());
  const locks = opened.service(store);
  await locks.open();
  const accepts = (options: LockOptions): boolean => {
    try {
      locks.checkOptions(options);
      return true;
    } catch {
      return false;
    }
  };
  let permits = 0;
  while (accepts({ permits: permits + 1 })) permits += 1;
  const yesIf = (feature: unknown) => (feature ? 'yes' : 'no');
  const markerMs = Math.min(store.maxTtlMs ?? Infinity, store.maxMarkerMs ?? Infinity);
  return {
    Permits: permits > 0 ? permits.toLocaleString('en-US') : 'no',
    Cooldowns: yesIf(accepts({ minHoldMs: 1_000 })),
    Turns: yesIf(store.updateWaitQueue),
    Waiters: store.watch ? 'notified' : 'poll',
    'Many keys': store.batchesAcquires ? 'batched' : 'singly',
    // An ORM fills `transactions` at boot, in the stores that have the field.
    Records: records?.journal && 'transactions' in records ? 'transactional' : yesIf(records?.journal),
    History: yesIf(store.board?.readNote),
    'Tick markers': MARKER_LIMITS[markerMs] ?? `${markerMs} ms`,
  };
}

describe('the table of features', () => {
  it('has a row for each store', () => {
    expect(new Set(documented().map((row) => row['Store']))).toEqual(new Set(CASES.map(({ row }) => row)));
  });
});

for (const { row, servers, url } of CASES) {
  describeWithServers(servers, `the features of ${row}, on ${servers[0] ?? 'no server'}`, () => {
    it('are those of the table', async () => {
      expect(documented().find((one) => one['Store'] === row)).toEqual({
        Store: row,
        ...(await featuresAt(await url())),
      });
    });
  });
}
