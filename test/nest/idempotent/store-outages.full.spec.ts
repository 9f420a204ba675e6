// `onUnavailable: 'run'` on real servers. With PRINT_DELAYS=1, it prints how long the requests of each outage took.
import { Controller, Param, Post } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { DistributedLockModule, IdempotencyService, Idempotent, Locked } from 'nestjs-distributed-lock';
import { createLockTables } from 'nestjs-distributed-lock/typeorm';

import { until } from '../../support/eventually.js';
import { Opened } from '../../support/opened.js';
import {
  describeWithServers,
  startPostgres,
  startProxy,
  startRedis,
  type TcpProxy,
  type TestServer,
} from '../../support/servers/index.js';
import { redisCommand } from '../../support/servers/redis-command.js';
import { databaseAt } from '../../support/store-places.js';
import { Calls } from './http-adapters.js';

const opened = new Opened();

@Controller()
class Comments {
  constructor(private readonly calls: Calls) {}

  @Post('client-key/:id')
  @Idempotent({ onUnavailable: 'run' })
  async add(@Param('id') id: string) {
    return this.calls.run(id);
  }

  @Post('business-key/:id')
  @Idempotent('comment:<id>', { onUnavailable: 'run', waitMs: 3_000 })
  async publish(@Param('id') id: string) {
    return this.calls.run(id);
  }

  @Post('locked/:id')
  @Idempotent({ onUnavailable: 'run' })
  @Locked('comment:<id>', { waitMs: 0, outageWaitMs: 0 })
  async edit(@Param('id') id: string) {
    return this.calls.run(id);
  }
}

async function startReplica(server: TestServer) {
  const proxy = opened.server(await startProxy(server.port));
  const lines: string[] = [];
  const note = (line: unknown) => void lines.push(String(line));
  const module = DistributedLockModule.forRoot({
    store: server.url.replace(`:${server.port}`, `:${proxy.port}`),
    idempotency: { caller: () => 'alice' },
  });
  const app = await NestFactory.create(
    { module: class App {}, imports: [module], controllers: [Comments], providers: [Calls] },
    { logger: { log: note, warn: note, error: note }, abortOnError: false, forceCloseConnections: true },
  );
  opened.atEnd(() => proxy.heal().then(() => app.close()));
  await app.listen(0, '127.0.0.1');
  const [url, calls] = [await app.getUrl(), app.get(Calls)];
  const send = async (route: string, key: string) => {
    const [before, startedAtMs] = [calls.count, performance.now()];
    const response = await fetch(`${url}/${route}/${key}`, {
      method: 'POST',
      headers: { 'Idempotency-Key': key },
    });
    await response.text();
    return {
      status: response.status,
      runs: calls.count - before,
      tookMs: Math.round(performance.now() - startedAtMs),
    };
  };
  /** Retries as a client does, until it gets a replay. */
  const untilProtected = async (route: string, key: string) => {
    let mostRuns = 0;
    await until(`${key} is replayed`, async () => {
      const { status, runs } = await send(route, key);
      mostRuns = Math.max(mostRuns, runs);
      return status === 201 && runs === 0;
    });
    expect(mostRuns).toBeLessThanOrEqual(1);
  };
  return {
    app,
    proxy,
    calls,
    send,
    untilProtected,
    logged: (code: string) => lines.filter((line) => line.startsWith(`[${code}]`)),
  };
}

type Action = (server: TestServer, proxy: TcpProxy) => unknown;
type Outage = readonly [name: string, begin: Action, end: Action];

const OUTAGES: readonly Outage[] = [
  ['stopped', (server) => server.kill(), (server) => server.start()],
  ['silent', (server) => server.pause(), (server) => server.resume()],
  ['losing all replies', (_, proxy) => proxy.dropReplies(Infinity), (_, proxy) => proxy.heal()],
];

const REDIS_OUTAGES: readonly Outage[] = [
  [
    'full',
    ({ port }) => redisCommand(port, 'CONFIG', 'SET', 'maxmemory', '1'),
    ({ port }) => redisCommand(port, 'CONFIG', 'SET', 'maxmemory', '0'),
  ],
  [
    'given a new password',
    async ({ port }, proxy) => {
      await redisCommand(port, 'CONFIG', 'SET', 'requirepass', 'changed');
      proxy.switchTo(port);
    },
    (server) => server.kill().then(() => server.start()),
  ],
];

async function startPostgresWithTables(): Promise<TestServer> {
  const server = await startPostgres();
  const dataSource = await databaseAt(server.url).initialize();
  await createLockTables(dataSource);
  await dataSource.destroy();
  return server;
}

const STORES = [
  { kind: 'redis', start: () => startRedis({ appendOnly: true }), outages: [...OUTAGES, ...REDIS_OUTAGES] },
  { kind: 'postgres', start: startPostgresWithTables, outages: OUTAGES },
] as const;

for (const { kind, start, outages } of STORES)
  describeWithServers([kind], `onUnavailable: 'run' on ${kind}`, () => {
    let server: TestServer;
    beforeEach(async () => void (server = opened.server(await start())));

    describe.each(['client-key', 'business-key'])('with a %s', (route) => {
      it.each(outages)(
        'runs each request once while the store is %s, and is protected afterwards',
        async (name, begin, end) => {
          const { proxy, calls, send, untilProtected, logged } = await startReplica(server);
          await untilProtected(route, 'before');
          const before = calls.count;
          await begin(server, proxy);
          const responses = [];
          for (const key of ['first', 'second', 'third', 'first']) responses.push(await send(route, key));
          await end(server, proxy);
          const endedAtMs = performance.now();
          expect(responses).toMatchObject(Array(4).fill({ status: 201, runs: 1 }));
          expect(calls.count).toBe(before + 4);
          expect(logged('RUNNING_UNPROTECTED')).not.toEqual([]);
          await untilProtected(route, 'after');
          const delays = `${responses.map(({ tookMs }) => tookMs).join(', ')} ms; protected after ${Math.round(performance.now() - endedAtMs)} ms`;
          if (process.env['PRINT_DELAYS']) process.stdout.write(`${kind}, ${name}, ${route}: ${delays}\n`);
          await untilProtected(route, 'first');
          expect(await send(route, 'before')).toMatchObject({ status: 201, runs: 0 });
        },
      );
    });

    it.each([0, 1, 2])(
      'runs a request at most once if the reply after %i others is lost',
      async (passing) => {
        const { proxy, send, untilProtected } = await startReplica(server);
        await untilProtected('client-key', 'before');
        proxy.dropReplies(1, passing);
        expect(await send('client-key', 'lost')).toMatchObject({ status: 201, runs: 1 });
        await untilProtected('client-key', 'lost');
      },
    );

    it('does not bypass a record that it has seen running on another replica', async () => {
      const [owner, other] = [await startReplica(server), await startReplica(server)];
      const open = owner.calls.close();
      const first = owner.send('business-key', 'shared');
      await owner.calls.arrival();
      const { store } = other.app.get(IdempotencyService);
      const claim = store.claim.bind(store);
      store.claim = (...args) => claim(...args).finally(() => other.proxy.cut());
      const duplicate = await other.send('business-key', 'shared');
      open();
      expect(duplicate).toMatchObject({ status: 409, runs: 0 });
      expect(await first).toMatchObject({ status: 201, runs: 1 });
    });

    it('still fails a method that has a lock', async () => {
      const { proxy, send } = await startReplica(server);
      proxy.cut();
      expect(await send('locked', 'first')).toMatchObject({ status: 503, runs: 0 });
    });
  });
