// The body of a web `Response` may work while it is read. On a locked route, that work belongs under the lock.
import { once } from 'node:events';
import { createServer, type ServerResponse } from 'node:http';
import type { AddressInfo } from 'node:net';
import { Readable } from 'node:stream';

import {
  Controller,
  Logger,
  Post,
  UseInterceptors,
  type CallHandler,
  type NestInterceptor,
} from '@nestjs/common';
import { currentLease, Idempotent, Locked, LockService } from 'nestjs-distributed-lock';
import { LockTesting } from 'nestjs-distributed-lock/testing';
import { map } from 'rxjs';

import { until } from '../support/eventually.js';
import { Opened } from '../support/opened.js';
import { describeWithServers, startRedis } from '../support/servers/index.js';
import { describeOnEachAdapter, HttpApp } from './idempotent/http-adapters.js';

const opened = new Opened();
let respond: () => Response | Promise<Response>;
let log: string[];
let third: PromiseWithResolvers<void>;
beforeEach(() => void ([log, third] = [[], Promise.withResolvers()]));
afterEach(() => third.resolve());

/** Sends two lines at once, and the third when the test lets it. */
async function* lines() {
  try {
    yield* [Buffer.from('0'), Buffer.from('1')]; // An idempotent route keeps its latest chunk back.
    await third.promise;
    log.push(`worked under ${currentLease()?.key}`);
    yield Buffer.from('2');
  } finally {
    log.push('ended');
  }
}

function byteStream() {
  const source = lines();
  return new ReadableStream({
    type: 'bytes',
    async pull(controller) {
      const { value } = await source.next();
      if (value) controller.enqueue(new Uint8Array(value));
      else controller.close();
    },
  });
}

const OWN_BODIES = {
  'a stream': () => ReadableStream.from(lines()),
  'a stream of bytes': byteStream,
  'a generator': lines,
  'a stream of Node': () => Readable.from(lines()),
};

class DropBody implements NestInterceptor {
  intercept(_: unknown, next: CallHandler) {
    return next.handle().pipe(map(() => 'dropped'));
  }
}

@Controller()
class Reports {
  @Post('locked')
  @Locked('report')
  async locked() {
    return respond();
  }

  @Post('once')
  @Idempotent({ caller: 'anybody' })
  @Locked('report')
  async once() {
    return respond();
  }

  @Post('dropped')
  @UseInterceptors(DropBody)
  @Locked('report')
  async dropped() {
    return respond();
  }
}

async function post(app: HttpApp, path: string, signal?: AbortSignal) {
  const headers = { 'Idempotency-Key': 'report-7', connection: 'close' };
  return fetch(`${await app.nest.getUrl()}/${path}`, { method: 'POST', headers, signal });
}

const isFree = (app: HttpApp) =>
  app.nest
    .get(LockService)
    .withLock('report', { waitMs: 0 }, () => true)
    .catch(() => false);

describeOnEachAdapter('a locked route that returns a Response', { controllers: [Reports] }, (app) => {
  describe.each(['locked', 'once'])('at /%s', (path) => {
    it.each(Object.entries(OWN_BODIES))(
      'sends %s at once, and keeps the lock to its end',
      async (_, body) => {
        respond = () => new Response(body(), { status: 202, headers: { Location: '/reports/7' } });
        const response = await post(app(), path);
        expect([response.status, response.headers.get('Location')]).toEqual([202, '/reports/7']);
        expect(await isFree(app())).toBe(false);
        third.resolve();
        expect([await response.text(), log]).toEqual(['012', ['worked under report', 'ended']]);
        expect(await isFree(app())).toBe(true);
      },
    );
  });

  it.each([
    ['the Response', (upstream: Response) => upstream],
    ['the body', (upstream: Response) => new Response(upstream.body)],
  ])('releases the lock while it forwards %s of fetch()', async (_, forward) => {
    const server = createServer().listen(0, '127.0.0.1');
    await once(server, 'listening');
    opened.atEnd(async () => server.close());
    const requested = once(server, 'request');
    const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
    respond = async () => forward(await fetch(url, { headers: { connection: 'close' } }));
    const sent = post(app(), 'locked');
    const upstream = (await requested)[1] as ServerResponse;
    upstream.write('1');
    const response = await sent;
    const wasFree = await isFree(app());
    upstream.end('2');
    expect([wasFree, await response.text()]).toEqual([true, '12']);
  });

  it('releases the lock before a slow client has read a large text', async () => {
    respond = () => new Response('x'.repeat(30_000_000));
    const response = await post(app(), 'locked');
    expect([await isFree(app()), (await response.text()).length]).toEqual([true, 30_000_000]);
  });

  it('keeps the lock after a hang-up until the running step has ended', async () => {
    respond = () => new Response(lines());
    const client = new AbortController();
    const connected = once(app().nest.getHttpServer(), 'connection');
    await post(app(), 'locked', client.signal);
    const [socket] = await connected;
    const closed = new Promise((resolve) => socket.once('close', resolve));
    client.abort();
    await closed;
    expect(await isFree(app())).toBe(false);
    third.resolve();
    await until('the lock is free', () => isFree(app()));
    expect(log.at(-1)).toBe('ended');
  });

  it('stops an endless body that nobody reads, and releases the lock', async () => {
    const pull = (controller: ReadableStreamDefaultController) => controller.enqueue(Buffer.from('1'));
    respond = () => new Response(new ReadableStream({ pull, cancel: () => void log.push('cancelled') }));
    expect(await (await post(app(), 'dropped')).text()).toBe('dropped');
    await until('the lock is free', () => isFree(app()));
    expect(log).toEqual(['cancelled']);
  });

  it('breaks the response off if its body fails, and releases the lock', async () => {
    respond = () => new Response(lines());
    const response = await post(app(), 'locked');
    third.reject(new Error('The ledger is unavailable.'));
    await expect(response.text()).rejects.toThrow('terminated');
    expect(await isFree(app())).toBe(true);
  });

  it('keeps the lock to the end of its body if a job calls the handler', async () => {
    respond = () => new Response(lines());
    const response = await app().nest.get(Reports).locked();
    expect(await isFree(app())).toBe(false);
    third.resolve();
    expect(await response.text()).toBe('012');
  });

  it('does not begin a body whose handler has lost the lock', async () => {
    const pull = () => void log.push('worked');
    respond = async () => {
      await LockTesting.lose('report');
      return new Response(new ReadableStream({ pull }, { highWaterMark: 0 }));
    };
    const response = await post(app(), 'locked');
    expect([response.ok, log]).toEqual([false, []]);
  });

  it('breaks the response off if the lock is lost, and takes no further step', async () => {
    async function* longer() {
      yield* lines();
      log.push('went on');
    }
    respond = () => new Response(longer());
    const response = await post(app(), 'locked');
    await LockTesting.lose('report');
    third.resolve();
    await expect(response.text()).rejects.toThrow('terminated');
    await until('the body has ended', () => log.includes('ended'));
    expect(log).not.toContain('went on');
  });
});

describeWithServers(['redis'], 'a locked Response whose record shares the round trips of its lock', () => {
  it('runs once under the lock, and is replayed without a warning', async () => {
    const redis = await startRedis();
    opened.atEnd(() => redis.stop());
    const app = await HttpApp.start('Express', { controllers: [Reports], options: { store: redis.url } });
    opened.atEnd(() => app.close());
    const warn = jest.spyOn(Logger.prototype, 'warn');
    respond = () => new Response(lines());
    const response = await post(app, 'once');
    expect(await isFree(app)).toBe(false);
    third.resolve();
    expect([await response.text(), await (await post(app, 'once')).text()]).toEqual(['012', '012']);
    expect([log, await isFree(app), warn.mock.calls]).toEqual([['worked under report', 'ended'], true, []]);
  });
});
