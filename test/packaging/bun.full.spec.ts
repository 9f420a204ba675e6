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
import { packLibrary } from './packed-library.js';

/** Installing or building takes seconds, but can take minutes on a busy machine. */
jest.setTimeout(600_000);

const VERSION = '1.5.0';
/** The package in which Bun's makers publish the program for this platform. */
const PACKAGE = `@oven/bun-${process.platform}-${process.arch.replace('arm64', 'aarch64')}`;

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
    const bun = join(installPinned('bun', { [PACKAGE]: VERSION }), 'node_modules', PACKAGE, 'bin/bun');
    const port = await freePort();
    const env = { ...variables, PORT: `${port}`, APP_ENV: 'test', DO_NOT_TRACK: '1' };
    const child = spawn(bun, ['--no-install', 'src/main.ts'], { cwd, env });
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

  it('replays an order, sells each item once, and sends each report once, on two replicas', async () => {
    const folder = createProject();
    const variables = {
      DATABASE_URL: opened.server(await startPostgres()).url,
      REDIS_URL: opened.server(await startRedis()).url,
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
