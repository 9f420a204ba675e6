import { spawn, type ChildProcess } from 'node:child_process';
import { once } from 'node:events';
import { join } from 'node:path';

import { createLockTables } from 'nestjs-distributed-lock/typeorm';
import type { DataSource } from 'typeorm';

import { eventually, until } from '../../../support/eventually.js';
import {
  describeWithServers,
  startPostgres,
  startProxy,
  startRedis,
  startRedisCluster,
  type TcpProxy,
  type TestServer,
} from '../../../support/servers/index.js';
import { databaseAt } from '../../../support/store-places.js';
import { lockServers, sessionLocks } from '../../../support/stores.js';
import type { Order } from './candidate-process.js';
import { Entry } from './entry.js';
import type { Run } from './schedules-process.js';

/** The servers of one store. They are killed and started again together. */
interface Servers {
  readonly ports: readonly number[];
  restart(): Promise<void>;
  stop(): Promise<unknown>;
}

interface Store {
  readonly kind: string;
  start(): Promise<Servers>;
  /** What `lockStoreAt()` reads. The ports may be those of proxies. */
  place(ports: readonly number[]): string;
  /** Its clients learn the ports of the servers from these, so the place has those. */
  readonly advertisesPorts?: true;
}

const together = (servers: readonly TestServer[], complete?: () => Promise<void>): Servers => ({
  ports: servers.map(({ port }) => port),
  async restart() {
    await Promise.all(servers.map((server) => server.kill()));
    await Promise.all(servers.map((server) => server.start()));
    await complete?.();
  },
  stop: () => Promise.all(servers.map((server) => server.stop())),
});

const stores: readonly Store[] = [
  ...lockServers.map(({ kind, start, place }) => ({
    kind,
    start: async () => together([await start()]),
    place: ([port = 0]: readonly number[]) => place(port),
  })),
  {
    kind: 'redlock',
    start: async () => together(await Promise.all([1, 2, 3].map(() => startRedis({ appendOnly: true })))),
    place: (ports) => `redlock:${ports.map((port) => `redis://127.0.0.1:${port}`).join(',')}`,
  },
  {
    kind: 'redis-cluster',
    start: async () => {
      const { nodes, complete } = await startRedisCluster();
      return together(nodes, complete);
    },
    place: (ports) => `redis-cluster:${ports.map((port) => `127.0.0.1:${port}`).join(',')}`,
    advertisesPorts: true,
  },
];

/** A process that would like to lead on every store. It has a network of its own to each of them. */
interface Candidate {
  readonly process: ChildProcess;
  readonly network: ReadonlyMap<string, readonly TcpProxy[]>;
}

function cut(network: readonly TcpProxy[] = []): void {
  for (const proxy of network) proxy.cut();
}

function run(script: string, args: readonly string[]): ChildProcess {
  const typescript = join(__dirname, '../../../support/processes/run-typescript.mjs');
  return spawn(process.execPath, [typescript, join(__dirname, script), ...args], {
    stdio: ['ignore', 'ignore', 'inherit', 'ipc'],
  });
}

/** On a busy machine, one process cannot serve a tick of every store each second, and falls ever further behind. */
const STORES_AT_ONCE = 4;

const kinds = stores.map(({ kind }) => kind);
const needed = lockServers.map(({ kind }) => kind); // Redlock and clusters have servers of the same kind

describeWithServers(needed, 'A leader on every store, who does not stop by himself', () => {
  const servers = new Map<string, Servers>();
  const candidates: Candidate[] = [];
  let ledgerServer: TestServer;
  let ledger: DataSource;

  const portsOf = (kind: string): readonly number[] => servers.get(kind)?.ports ?? [];

  async function enter(): Promise<Candidate> {
    const network = new Map<string, TcpProxy[]>();
    const places: Record<string, string> = {};
    const ways: Record<number, number> = {};
    for (const { kind, place, advertisesPorts } of stores) {
      const ports = portsOf(kind);
      const proxies = await Promise.all(ports.map((port) => startProxy(port)));
      network.set(kind, proxies);
      places[kind] = place(advertisesPorts ? ports : proxies.map(({ port }) => port));
      if (advertisesPorts) for (const [i, port] of ports.entries()) ways[port] = proxies[i]?.port ?? 0;
    }
    const args = [ledgerServer.url, JSON.stringify(places), JSON.stringify(ways)];
    const child = run('candidate-process.ts', args);
    await once(child, 'message');
    const candidate = { process: child, network };
    candidates.push(candidate);
    return candidate;
  }

  const command = ({ process: { connected, send }, process: child }: Candidate, order: Order): void => {
    if (connected) send.call(child, order);
  };

  const lastEntry = async (kind: string): Promise<Entry | null> =>
    ledger.getRepository(Entry).findOne({ where: { role: kind }, order: { id: 'DESC' } });

  const leaderOf = async (kind: string): Promise<Candidate | undefined> => {
    const entry = await lastEntry(kind);
    return candidates.find(({ process: { pid } }) => pid === entry?.pid);
  };

  /** Does something to a leader, or to his store, and waits for the first entry of a higher term. */
  async function expectNextTerm(kind: string, trouble: () => unknown): Promise<void> {
    const before = Number((await lastEntry(kind))?.term ?? 0);
    await trouble();
    await until(`a new leader on ${kind}`, async () => Number((await lastEntry(kind))?.term ?? 0) > before);
  }

  const onEach = (trouble: (kind: string) => unknown): Promise<unknown> =>
    Promise.all(kinds.map((kind) => expectNextTerm(kind, () => trouble(kind))));

  beforeAll(async () => {
    ledgerServer = await startPostgres();
    ledger = await databaseAt(ledgerServer.url, { entities: [Entry], synchronize: true }).initialize();
    await createLockTables(ledger);
    await Promise.all(stores.map(async ({ kind, start }) => void servers.set(kind, await start())));
    const first = await enter();
    command(first, 'campaign');
    await until('the first leader', async () => (await Promise.all(kinds.map(lastEntry))).every(Boolean));
  });

  afterAll(async () => {
    for (const { process: child, network } of candidates) {
      child.kill('SIGKILL');
      await Promise.all([...network.values()].flat().map((proxy) => proxy.stop()));
    }
    await ledger.destroy();
    await Promise.all([...servers.values(), ledgerServer].map((server) => server.stop()));
  });

  it('is replaced when he is paused, cut off or killed, and nothing of an old term is accepted after that', async () => {
    const [first] = candidates as [Candidate];
    const others = [await enter(), await enter()];
    for (const each of others) command(each, 'campaign');

    first.process.kill('SIGSTOP');
    await onEach(() => undefined);
    first.process.kill('SIGCONT'); // he writes on

    const [last] = others as [Candidate];
    for (const proxies of last.network.values()) cut(proxies); // later, he has to lead everywhere
    await onEach(async (kind) => cut((await leaderOf(kind))?.network.get(kind)));
    for (const { network } of candidates)
      for (const proxy of [...network.values()].flat()) await proxy.heal();

    // From now on, one process leads everywhere, so that one kill meets all stores.
    for (const each of candidates) if (each !== last) command(each, 'withdraw');
    await until('one process leads on every store', async () => {
      const leaders = await Promise.all(kinds.map(leaderOf));
      return leaders.every((leader) => leader === last);
    });
    for (const each of candidates) if (each !== last) command(each, 'campaign');
    last.process.kill('SIGKILL');
    await onEach(() => undefined);
  });

  it('leads again, or is replaced, when the store has started again', async () => {
    await Promise.all(
      kinds.map(async (kind) => {
        await servers.get(kind)?.restart();
        const { id = 0 } = (await lastEntry(kind)) ?? {};
        await until(`a leader on ${kind}`, async () => ((await lastEntry(kind))?.id ?? 0) > id);
      }),
    );
  });

  it('leaves the runs of a schedule to one replica each, on every store', async () => {
    const places = [
      ...stores.map(({ kind, place }) => place(portsOf(kind))),
      ...sessionLocks.map(({ kind, place }) => place(portsOf(kind)[0] ?? 0)),
    ];
    const runs: Run[] = [];
    const ticksAt = (place: string): number[] =>
      runs.flatMap((one) => (one.place === place ? [one.tick] : []));
    for (let i = 0; i < places.length; i += STORES_AT_ONCE) {
      const group = places.slice(i, i + STORES_AT_ONCE);
      const replicas = run('schedules-process.ts', group);
      replicas.on('message', (one: Run) => void runs.push(one));
      await eventually(() => {
        for (const place of group) expect([place, ticksAt(place).length > 2]).toEqual([place, true]);
      }, 120_000).finally(() => replicas.kill('SIGKILL'));
    }
    for (const place of places)
      expect([place, ticksAt(place)]).toEqual([place, [...new Set(ticksAt(place))]]);
  });

  it('has never written after the first entry of a later term', async () => {
    const entries = await ledger.getRepository(Entry).find({ order: { id: 'ASC' } });
    for (const kind of kinds) {
      const terms = entries.filter(({ role }) => role === kind).map(({ term }) => Number(term));
      expect(terms).toEqual([...terms].sort((one, next) => one - next));
      expect(new Set(terms).size).toBeGreaterThanOrEqual(4);
    }
  });
});
