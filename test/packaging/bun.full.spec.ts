import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdirSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';

import { stepsOf } from '../architecture/document-code.js';
import { until } from '../support/eventually.js';
import { Opened } from '../support/opened.js';
import { installPinned } from '../support/pinned-packages.js';
import { freePort } from '../support/servers/free-port.js';
import { describeWithServers, startPostgres, startRedis } from '../support/servers/index.js';
import { packLibrary, run } from './packed-library.js';

/** Installing or building takes seconds, but can take minutes on a busy machine. */
jest.setTimeout(600_000);

const VERSION = '1.5.0';
/** The package in which Bun's makers publish the program for this platform. */
const PACKAGE = `@oven/bun-${process.platform}-${process.arch.replace('arm64', 'aarch64')}`;

const installBun = (): string =>
  join(installPinned('bun', { [PACKAGE]: VERSION }), 'node_modules', PACKAGE, 'bin/bun');

/** Two services on Bun's own client. The holder releases only after the waiter has found the lock busy twice. */
const OWN_CLIENT = `
  import { IdempotencyService, LockService } from 'nestjs-distributed-lock';
  import { redisIdempotencyStore, redisStore } from 'nestjs-distributed-lock/redis';

  const client = new Bun.RedisClient(process.env.REDIS_URL);
  const stores = [redisStore({ client }), redisStore({ client })];
  const [holder, waiter] = stores.map((store) => new LockService({ stores: { default: store } }));
  await Promise.all([holder.open(), waiter.open()]);
  const lease = await holder.acquire('invoice:1');
  const tryAcquire = stores[1].tryAcquire.bind(stores[1]);
  let attempts = 0;
  stores[1].tryAcquire = async (...args) => {
    const response = await tryAcquire(...args);
    if (++attempts === 2) await lease.release();
    return response;
  };
  const isNewer = await waiter.withLock('invoice:1', { waitMs: 60_000 }, async ({ token }) => token > lease.token);

  const calls = new IdempotencyService({ store: redisIdempotencyStore({ client }) });
  let charges = 0;
  const pay = () => calls.runOnce('payment:1', {}, async () => ++charges);
  const results = [await pay(), await pay()];
  const count = async () => Number(/connected_clients:(\\d+)/.exec(await client.info())[1]);
  // The store closes the copy that it has tried as a subscriber.
  for (let tries = 0; tries < 600 && (await count()) > 1; tries += 1) await Bun.sleep(50);
  const connections = await count();
  await Promise.all([holder.close(), waiter.close(), calls.close()]);
  client.close();
  console.log(JSON.stringify({ isNewer, results, connections }));
`;

/** What `nest new` contributes to the guide's project. */
const TEMPLATE = [
  {
    name: 'tsconfig.json',
    code: JSON.stringify({ compilerOptions: { experimentalDecorators: true, emitDecoratorMetadata: true } }),
  },
  {
    name: 'src/main.ts',
    code: `
      import { NestFactory } from '@nestjs/core';
      import { ShopModule } from './shop/shop.module.js';

      const app = await NestFactory.create(ShopModule);
      app.enableShutdownHooks();
      await app.listen(process.env.PORT, '127.0.0.1');
      console.log('Listening on Bun ' + process.versions.bun);
    `,
  },
];

describeWithServers(['postgres', 'redis'], `the guide's application on Bun ${VERSION}`, () => {
  const opened = new Opened();

  function createProject(): string {
    const library = packLibrary();
    opened.atEnd(async () => library.remove());
    const { folder } = library.project();
    for (const { name, code } of [...TEMPLATE, ...(stepsOf('docs/start/guide.md').at(-1) ?? [])]) {
      mkdirSync(dirname(join(folder, name)), { recursive: true });
      writeFileSync(join(folder, name), code);
    }
    return folder;
  }

  async function startReplica(cwd: string, variables: NodeJS.ProcessEnv) {
    const port = await freePort();
    const env = { ...variables, PORT: `${port}`, LOCK_NAMESPACE: 'shop-test', DO_NOT_TRACK: '1' };
    const child = spawn(installBun(), ['--no-install', 'src/main.ts'], { cwd, env });
    const ended = once(child, 'close');
    const stop = (signal: NodeJS.Signals) => (child.kill(signal), ended);
    opened.atEnd(() => stop('SIGKILL'));
    let log = '';
    for (const stream of [child.stdout, child.stderr]) stream.on('data', (text) => (log += text));
    await until(
      'the boot has ended',
      () => log.includes('Listening') || (child.exitCode ?? child.signalCode) !== null,
    );
    expect(log).toContain(`Listening on Bun ${VERSION}`);
    const post = async (path: string, request: RequestInit) => {
      const response = await fetch(`http://127.0.0.1:${port}${path}`, { method: 'POST', ...request });
      return { status: response.status, body: await response.text() };
    };
    return {
      stop,
      post,
      order: (user: string, key: string) =>
        post('/products/1/orders', { headers: { 'x-user': user, 'Idempotency-Key': key } }),
      lines: (pattern: RegExp) => log.split('\n').filter((line) => pattern.test(line)),
    };
  }

  it("waits for a busy lock and replays a call on Bun's own Redis client, with no other connection", async () => {
    const folder = createProject();
    writeFileSync(join(folder, 'own-client.mjs'), OWN_CLIENT);
    const variables = { REDIS_URL: opened.server(await startRedis()).url, DO_NOT_TRACK: '1' };
    const output = run(installBun(), ['--no-install', 'own-client.mjs'], folder, variables);
    expect(JSON.parse(output)).toEqual({ isNewer: true, results: [1, 1], connections: 1 });
  });

  it('replays an order, sells each item once, and sends each report once, on two replicas', async () => {
    const folder = createProject();
    const variables = {
      DATABASE_URL: opened.server(await startPostgres()).url,
      LOCK_STORE: opened.server(await startRedis()).url, // so that ioredis runs on Bun too
    };
    const one = await startReplica(folder, variables);
    const two = await startReplica(folder, variables);
    const lines = (pattern: RegExp) => [...one.lines(pattern), ...two.lines(pattern)];
    const reports = () => lines(/^Report of /);
    const beforeBothWereUp = reports().length;

    await one.post('/products', { body: new URLSearchParams({ stock: '5' }) });
    expect(await one.order('alice', 'a')).toEqual({ status: 201, body: '{"left":4}' });
    expect(await two.order('alice', 'a')).toEqual({ status: 201, body: '{"left":4}' });
    expect(await two.order('bob', 'a')).toEqual({ status: 201, body: '{"left":3}' });
    const orders = await Promise.all(
      [one, two, one, two, one, two].map((each, i) => each.order('carol', `${i}`)),
    );
    expect(orders.map(({ status }) => status).sort()).toEqual([201, 201, 201, 409, 409, 409]);

    await until('another report is sent', () => reports().length > beforeBothWereUp);
    await Promise.all([one.stop('SIGTERM'), two.stop('SIGTERM')]);
    expect(reports()).toEqual([...new Set(reports())]);
    expect(lines(/WARN|ERROR|Error|Warning/)).toEqual([]);
  });
});
