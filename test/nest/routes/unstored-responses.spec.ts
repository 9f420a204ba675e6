// What `idempotentRoutes` does where it cannot store a response: it fails the boot, or runs the request once without one.
import type { Readable } from 'node:stream';
import { text } from 'node:stream/consumers';

import {
  Body,
  Controller,
  Inject,
  NotFoundException,
  Post,
  Req,
  Res,
  type INestApplication,
} from '@nestjs/common';
import type { FastifyInstance } from 'fastify';
import {
  Idempotent,
  memoryIdempotencyStore,
  SkipIdempotency,
  type IdempotencyModuleOptions,
} from 'nestjs-distributed-lock';
import { LockTesting } from 'nestjs-distributed-lock/testing';
import { defer } from 'rxjs';

import { Calls, NO_CALLER, problemOf, type AnyResponse, type Sent } from '../idempotent/http-adapters.js';
import { Applications, runsOf } from './applications.js';

const KEY = '9b1deb4d-3b7d-4bad-9bdd-2b0d7b3dcb6d';
const OTHER_KEY = '01890a5d-ac96-774b-bcce-b302099a8057';
const SECRET = 'session-of-the-guest';

@Controller()
class Shop {
  @Inject(Calls) calls!: Calls;

  @Post(['orders', 'carts/:id'])
  order(@Body() _body: unknown, @Res({ passthrough: true }) response: AnyResponse) {
    response.header('X-Session', SECRET);
    return this.calls.run(SECRET);
  }

  @Post('observed')
  observed() {
    return defer(() => this.calls.run(SECRET));
  }

  @Post('uploads')
  async upload(@Req() request: Readable & { raw?: Readable }) {
    await text(request.raw ?? request);
    return this.calls.run(SECRET);
  }
}

function downloads(exempt: MethodDecorator = () => undefined) {
  @Controller()
  class Downloads {
    @Inject(Calls) calls!: Calls;

    @Post()
    @exempt
    async send(@Res() response: AnyResponse) {
      response.status(201).send(await this.calls.run('file'));
    }
  }
  return Downloads;
}

/** Fastify rejects a content type that has no parser. */
function acceptBytes(app: INestApplication): void {
  const instance = app.getHttpAdapter().getInstance() as Partial<FastifyInstance>;
  instance.addContentTypeParser?.('application/octet-stream', (_request, _body, done) => done(null));
}

describe.each(['Express', 'Fastify'] as const)('idempotentRoutes on %s', (adapter) => {
  const apps = new Applications(adapter);
  const byId: IdempotencyModuleOptions = { caller: (request) => request.user.id };
  const start = (idempotency = byId) => apps.start([Shop], { idempotency, configure: acceptBytes });
  afterEach(() => jest.restoreAllMocks());

  describe('without a caller', () => {
    it('fails the boot, and protects users with the first advice, and guests with the second', async () => {
      await expect(start(NO_CALLER)).rejects.toMatchObject({
        code: 'LOCK_CONFIG_INVALID',
        message: expect.stringMatching(/caller: \(request\) => request\.user\.id.*caller: 'anybody'/),
      });
      expect([await runsOf(await start(), '/orders'), apps.codes]).toEqual([1, []]);
      const open = await start({ caller: 'anybody' });
      expect([await runsOf(open, '/orders', { key: 'k' }), apps.codes]).toEqual([1, []]);
    });

    it('boots if it covers no route', async () => {
      await apps.start([downloads(SkipIdempotency())], { idempotency: NO_CALLER });
      expect(apps.codes).toEqual([]);
    });
  });

  describe('with a handler that sends its own response', () => {
    const rejection = {
      code: 'LOCK_CONFIG_INVALID',
      message: expect.stringMatching(
        /Downloads\.send sends its own response.*passthrough.*@SkipIdempotency\(\)/,
      ),
    };

    it('fails the boot, as a class decorator does', async () => {
      await expect(apps.start([downloads()])).rejects.toMatchObject(rejection);
      expect(() => Reflect.decorate([Idempotent() as ClassDecorator], downloads())).toThrow(
        expect.objectContaining(rejection),
      );
    });

    it('runs it for each request with @SkipIdempotency(), and once with passthrough', async () => {
      const app = await apps.start([downloads(SkipIdempotency()), Shop]);
      expect([await runsOf(app, '/'), await runsOf(app, '/orders'), apps.codes]).toEqual([2, 1, []]);
    });
  });

  const bytes = { 'x-user': 'ann', 'Content-Type': 'application/octet-stream' };

  describe.each<[string, string, Sent]>([
    ["a guest's request", '/orders', { body: { password: 'hunter2' } }],
    ["a guest's request to a handler that returns an observable", '/observed', {}],
    ['an unparsed upload', '/uploads', { body: 'hunter2', headers: bytes }],
  ])('%s', (_, path, request) => {
    const sent = { ...request, key: KEY };
    const success = { status: 201, text: SECRET };

    it('runs once for each random UUID, and its retry learns only that it has succeeded', async () => {
      const app = await start();
      const [first, retry] = await app.twice(path, sent);
      expect(first).toMatchObject(success);
      expect(problemOf(retry)).toMatchObject({ code: 'IDEMPOTENCY_RESULT_OMITTED', outcome: 'committed' });
      expect(JSON.stringify([retry.text, retry.headers])).not.toContain(SECRET);
      expect(app.calls.count).toBe(1);
      expect(await app.send(path, { ...sent, key: OTHER_KEY })).toMatchObject(success);
      expect(apps.warned('CLIENT_KEY_IGNORED')).toEqual([]);
    });

    it('does not run beside its duplicate', async () => {
      const app = await start();
      const open = app.calls.close();
      const first = app.send(path, sent);
      await app.calls.arrival();
      expect(problemOf(await app.send(path, sent).finally(open))).toMatchObject({ sent: 409 });
      expect([await first, app.calls.count]).toMatchObject([success, 1]);
    });

    it('runs each time if its key is no random UUID', async () => {
      const app = await start();
      expect(await runsOf(app, path, { ...sent, key: 'order-1' })).toBe(2);
      expect(apps.warned('CLIENT_KEY_IGNORED')).toContainEqual(expect.stringMatching(/^Shop\./));
    });

    it.each([
      [404, new NotFoundException()],
      [500, new Error('no paper')],
    ])('runs again after an error with the status %i', async (status, error) => {
      const app = await start();
      app.calls.failWith = error;
      expect(await app.send(path, sent)).toMatchObject({ status });
      app.calls.failWith = undefined;
      expect([await app.send(path, sent), app.calls.count]).toMatchObject([success, 2]);
    });

    it('runs in an outage', async () => {
      const app = await start();
      expect(await LockTesting.unavailable(() => app.send(path, sent))).toMatchObject(success);
      expect(app.calls.count).toBe(1);
    });

    it('leaves no part of its response or body in the store', async () => {
      const store = memoryIdempotencyStore();
      const [claim, settle] = [jest.spyOn(store, 'claim'), jest.spyOn(store, 'settle')];
      const options = { store: 'memory:', idempotentRoutes: true, idempotency: { ...byId, store } };
      const app = await apps.start([Shop], { options, configure: acceptBytes });
      await app.send(path, sent);
      await app.send(path, { ...sent, key: OTHER_KEY, body: { other: 'body' } });

      expect(settle).toHaveBeenCalledTimes(2);
      expect(JSON.stringify([claim.mock.calls, settle.mock.calls])).not.toMatch(/session|hunter2/i);
      expect(new Set(claim.mock.calls.map(([{ fingerprint }]) => fingerprint)).size).toBe(1);
    });
  });

  it("runs a guest's request once for each path that shares a key", async () => {
    const app = await start();
    for (const id of [1, 2, 1, 2]) await app.send(`/carts/${id}`, { key: KEY });
    expect(app.calls.count).toBe(2);
  });
});
