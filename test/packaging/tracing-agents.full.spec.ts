// Runs two replicas of a new Nest 12 application under the real tracing agents. One mock on loopback is the backend
// of every agent, and the payment provider.

import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { createServer, type IncomingMessage } from 'node:http';
import type { AddressInfo } from 'node:net';
import { buffer } from 'node:stream/consumers';
import { setTimeout as sleep } from 'node:timers/promises';
import { gunzipSync } from 'node:zlib';

import pg from 'pg';

import { deferred } from '../support/deferred.js';
import { eventually, until } from '../support/eventually.js';
import { freePort } from '../support/servers/free-port.js';
import { describeWithServers, startPostgres, startRedis } from '../support/servers/index.js';
import { packLibrary, type PackedLibrary } from './packed-library.js';
import { buildTracedApplication } from './traced-application.js';

/** Installing or building takes seconds, but can take minutes on a busy machine. */
jest.setTimeout(600_000);

/** What each agent must have reported, to show that it was active: the application's methods, routes and drivers. */
const TRACES = {
  observe: ['BillingService', 'lock_fence'],
  sentry: ['/invoices/:id/payment', 'auto.db.postgres', 'nestjs'],
  opentelemetry: ['instrumentation-pg', 'instrumentation-ioredis', 'instrumentation-express'],
};
type Agent = keyof typeof TRACES;
const AGENTS = Object.keys(TRACES) as Agent[];

async function startMock() {
  const reports = { observe: '', sentry: '', opentelemetry: '' };
  const provider = { charges: 0, settling: 0, mostSettling: 0 };
  const slowReview = { arrived: deferred(), response: deferred() };

  async function respond(request: IncomingMessage): Promise<string> {
    const body = await buffer(request);
    const [, service, ...rest] = request.url!.split('/');
    const path = rest.join('/');
    if (service !== 'provider') {
      reports[service as Agent] += String(
        request.headers['content-encoding'] === 'gzip' ? gunzipSync(body) : body,
      );
    } else if (path === 'charges') {
      return `charge ${(provider.charges += 1)}`;
    } else if (path === 'settlements') {
      provider.mostSettling = Math.max(provider.mostSettling, (provider.settling += 1));
      await sleep(100);
      provider.settling -= 1;
    } else if (path === 'reviews/slow') {
      slowReview.arrived.resolve();
      await slowReview.response.promise;
    }
    return '{}';
  }

  const server = createServer((request, response) => {
    respond(request).then(
      (text) => response.end(text),
      () => response.destroy(), // a replica was killed while it sent a report
    );
  }).listen(0, '127.0.0.1');
  await once(server, 'listening');
  const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  const stop = () => (server.close(), server.closeAllConnections());
  return { url, reports, provider, slowReview, stop };
}

async function spawnReplica(folder: string, variables: Record<string, string>) {
  const port = await freePort();
  // The child inherits no environment variables, because one of them could give an agent another endpoint, a proxy or a
  // cloud provider.
  const env = { ...variables, PORT: `${port}`, NO_COLOR: '1' };
  const child = spawn(process.execPath, ['--import', './start-agents.mjs', 'dist/main.js'], {
    cwd: folder,
    env,
  });
  const ended = once(child, 'close');
  let log = '';
  for (const stream of [child.stdout, child.stderr]) stream.on('data', (text) => (log += text));
  return {
    signal: (signal: NodeJS.Signals) => child.kill(signal),
    stop: () => (child.kill('SIGKILL'), ended),
    lines: (pattern: RegExp) =>
      log
        .split('\n')
        .slice(0, -1)
        .filter((line) => pattern.test(line)),
    async started() {
      const isUp = () => fetch(`http://127.0.0.1:${port}`).then(({ ok }) => ok);
      await until('the replica listens', async () => child.exitCode !== null || (await isUp()));
      if (child.exitCode !== null) throw new Error(`The application has ended:\n${log}`);
    },
    async post(path: string, data: object = {}, headers: Record<string, string> = {}) {
      const response = await fetch(`http://127.0.0.1:${port}${path}`, {
        method: 'POST',
        headers: { 'Content-Type': 'application/json', ...headers },
        body: JSON.stringify(data),
      });
      const body = JSON.parse((await response.text()) || '{}') as Record<string, unknown>;
      return { status: response.status, body, isReplay: response.headers.has('Idempotent-Replayed') };
    },
  };
}
type Replica = Awaited<ReturnType<typeof spawnReplica>>;

describeWithServers(['redis', 'postgres'], 'two replicas of the application of `nest new`', () => {
  let library: PackedLibrary;
  let folder: string;

  beforeAll(() => {
    library = packLibrary();
    folder = buildTracedApplication(library);
  });
  afterAll(() => library.remove());

  describe.each([...AGENTS.map((agent) => [[agent]]), [AGENTS]])('under %j', (agents: Agent[]) => {
    const cleanups: (() => unknown)[] = [];
    let mock: Awaited<ReturnType<typeof startMock>>;
    let database: pg.Client;
    let first: Replica;
    let second: Replica;

    beforeAll(async () => {
      const [redis, postgres] = [await startRedis(), await startPostgres()];
      mock = await startMock();
      database = new pg.Client(postgres.url);
      cleanups.push(
        () => redis.stop(),
        () => postgres.stop(),
        mock.stop,
        () => database.end(),
      );
      await database.connect();
      const start = async () => {
        const replica = await spawnReplica(folder, {
          AGENTS: agents.join(),
          MOCK_URL: mock.url,
          OBSERVE_ENDPOINT: `${mock.url}/observe`,
          REDIS_URL: redis.url,
          DATABASE_URL: postgres.url,
        });
        cleanups.push(replica.stop);
        await replica.started();
        return replica;
      };
      // Start the replicas one after the other, because each synchronizes the schema.
      [first, second] = [await start(), await start()];
      await database.query(`CREATE TABLE review (id text PRIMARY KEY);
        INSERT INTO invoice (id, status) SELECT generate_series(1, 3), 'OPEN';
        INSERT INTO loan (id, paid) VALUES (2, 0)`);
    });
    afterAll(async () => {
      for (const cleanup of cleanups.reverse()) await cleanup();
    });

    const statusOf = async (id: string) =>
      (await database.query('SELECT status FROM invoice WHERE id = $1', [id])).rows[0].status;

    it('run a locked method one call at a time', async () => {
      const calls = [first, second, first, second].map((replica) => replica.post('/settlements/7'));
      expect((await Promise.all(calls)).map(({ body }) => body['result'])).toEqual(
        Array(4).fill('settled 7'),
      );
      expect(mock.provider.mostSettling).toBe(1);
    });

    it('replay an order that is retried on the other replica', async () => {
      const order = (replica: Replica, item: string) =>
        replica.post('/orders', { item }, { 'Idempotency-Key': 'one' });
      const response = await order(first, 'lamp');
      expect(response).toEqual({
        status: 201,
        body: { id: expect.any(String), item: 'lamp' },
        isReplay: false,
      });
      expect(await order(second, 'lamp')).toEqual({ ...response, isReplay: true });
      expect(await order(second, 'desk')).toMatchObject({ status: 422 });
    });

    it('charge once for concurrent payments and a retry', async () => {
      const pay = (replica: Replica) => replica.post('/invoices/1/payment');
      const responses = [...(await Promise.all([pay(first), pay(second)])), await pay(second)];
      expect(responses).toMatchObject(Array(3).fill({ status: 201, body: { charge: 'charge 1' } }));
      expect([mock.provider.charges, await statusOf('1')]).toEqual([1, 'PAID']);
    });

    it('reject a write with an old fencing token', async () => {
      const paid = async () => (await database.query('SELECT paid FROM loan')).rows[0].paid;
      const older = await first.post('/loans/2/review');
      const newer = await second.post('/loans/2/review');
      expect((await first.post('/loans/2/correction', older.body)).body).toEqual({ code: 'FENCED_OUT' });
      expect(await paid()).toBe(0);
      await first.post('/loans/2/correction', newer.body);
      expect(await paid()).toBe(50);
    });

    it('run each tick once, with its planned time', async () => {
      const ticks = () => [first, second].flatMap((replica) => replica.lines(/^tick /));
      const before = ticks().length;
      await until('four more ticks have run', () => ticks().length >= before + 4);
      expect(ticks().filter((line) => !/^tick \d+000$/.test(line))).toEqual([]);
      expect(ticks()).toEqual([...new Set(ticks())]);
    });

    it('have logged no warning so far', () => {
      expect([first, second].flatMap((replica) => replica.lines(/WARN|ERROR|LockWarning/))).toEqual([]);
    });

    it('take over from a paused owner that holds a row lock, and reject its write', async () => {
      const stale = first.post('/invoices/3/review', { reviewer: 'slow' });
      await mock.slowReview.arrived.promise;
      first.signal('SIGSTOP');
      const timeout = sleep(60_000, 'still blocked', { ref: false });
      const successor = await Promise.race([
        second.post('/invoices/3/review', { reviewer: 'next' }),
        timeout,
      ]);
      first.signal('SIGCONT');
      mock.slowReview.response.resolve();
      expect((await stale).body).toEqual({ code: expect.stringMatching(/^(LEASE_LOST|FENCED_OUT)$/) });
      expect(successor).toEqual({ status: 201, body: {}, isReplay: false });
      expect(await statusOf('3')).toBe('REVIEWED BY next');
    });

    it.each(agents)('were traced by %s', async (agent) => {
      const missing = () => TRACES[agent].filter((text) => !mock.reports[agent].includes(text));
      await eventually(() => expect(missing()).toEqual([]), 30_000);
    });
  });
});
