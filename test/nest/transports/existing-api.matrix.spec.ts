import { mkdtempSync, rmSync } from 'node:fs';
import type { IncomingMessage } from 'node:http';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { text } from 'node:stream/consumers';

import multipart from '@fastify/multipart';
import {
  Body,
  Catch,
  Controller,
  Delete,
  Get,
  Inject,
  Injectable,
  NotFoundException,
  Param,
  Post,
  Req,
  Res,
  Scope,
  UseFilters,
  UseGuards,
  UseInterceptors,
  type ArgumentsHost,
  type ExecutionContext,
  type INestApplication,
} from '@nestjs/common';
import { APP_FILTER, BaseExceptionFilter, REQUEST } from '@nestjs/core';
import { FileInterceptor } from '@nestjs/platform-express';
import type { NestFastifyApplication } from '@nestjs/platform-fastify';
import {
  fingerprintOf,
  IdempotencyKey,
  IdempotencyService,
  Idempotent,
  LeaseLostError,
  Locked,
  LockTimeoutError,
  memoryIdempotencyStore,
  SkipIdempotency,
  UnfencedWriteError,
} from 'nestjs-distributed-lock';
import { LockTesting } from 'nestjs-distributed-lock/testing';
import { from, type Observable } from 'rxjs';

import {
  Calls,
  expectReplay,
  HttpApp,
  NO_CALLER,
  problemOf,
  type Adapter,
  type AnyResponse,
  type AppParts,
  type Sent,
} from '../idempotent/http-adapters.js';

const key = 'k1';
let app: HttpApp;

afterEach(async () => {
  await LockTesting.reset();
  await app.close();
});

class Counted {
  @Inject(Calls) private readonly calls!: Calls;

  run() {
    return this.calls.run((run) => ({ run }));
  }
}

class Crud extends Counted {
  @Delete(':id/:part')
  @Locked('order:<id>')
  async remove(@Param('id') id: string, @Param('part') part: string, @Param() all: object) {
    return { ...(await this.run()), id, part, all };
  }
}

@Controller('drafts')
class Drafts extends Crud {}

@Controller('orders')
@Idempotent({ required: false, header: 'X-Request-Key' })
class Orders extends Crud {
  @Get()
  list() {
    return this.run();
  }

  @Post('locked')
  @Locked('orders')
  async locked() {
    return this.run();
  }

  @Post('observable')
  observable(): Observable<object> {
    return from(this.run());
  }

  @Post('forwarded')
  async forwarded(@IdempotencyKey() forwarded?: string) {
    return { ...(await this.run()), forwarded };
  }

  @Post('strict')
  @Idempotent({ header: 'X-Other' })
  async strict() {
    return this.run();
  }

  @Post('manual')
  @SkipIdempotency()
  async manual(@Res() response: AnyResponse) {
    response.send(JSON.stringify(await this.run()));
  }
}

type SignedIn = IncomingMessage & { user?: unknown };
const signIn = {
  canActivate(context: ExecutionContext) {
    const request = context.switchToHttp().getRequest<SignedIn>();
    request.user = JSON.parse(String(request.headers['x-user'] ?? null));
    return true;
  },
};
const as = (user: object): Sent => ({ headers: { 'x-user': JSON.stringify(user) } });

@Injectable({ scope: Scope.REQUEST })
class Plans {
  constructor(@Inject(REQUEST) private readonly request: SignedIn) {}

  @Idempotent()
  async subscribe(_plan: string) {
    return { user: this.request.user };
  }
}

@Injectable()
class Trials {
  async intercept(context: ExecutionContext) {
    return from([await this.start(context, 'pro')]);
  }

  @Idempotent()
  async start(context: ExecutionContext, _plan: string) {
    return { user: context.switchToHttp().getRequest<SignedIn>().user };
  }
}

@Controller()
@UseGuards(signIn)
class Subscriptions {
  constructor(private readonly plans: Plans) {}

  @Post('subscribe')
  subscribe() {
    return this.plans.subscribe('pro');
  }

  @Post('trial')
  @UseInterceptors(Trials)
  trial() {}

  @Post('own')
  @Idempotent('own')
  async own(@Req() request: SignedIn) {
    return { user: request.user };
  }
}

function respond(host: ArgumentsHost, status: number, body: object) {
  host.switchToHttp().getResponse<AnyResponse>().status(status).send(JSON.stringify(body));
}

let reported: unknown[] = [];
beforeEach(() => (reported = []));

/** An exception filter that records the error and lets Nest send the response, as error trackers do. */
@Catch()
class Tracker extends BaseExceptionFilter {
  override catch(error: unknown, host: ArgumentsHost) {
    reported.push(error);
    super.catch(error, host);
  }
}

@Catch()
class Verbose {
  catch(error: Error, host: ArgumentsHost) {
    respond(host, 500, { error, message: error.message, stack: error.stack });
    reported.push(error);
  }
}

@Catch(NotFoundException)
class Numbered {
  catch(error: Error, host: ArgumentsHost) {
    respond(host, 404, { incident: reported.push(error) });
  }
}

const busy = () =>
  new LockTimeoutError('"secret" is held by secret-host', {
    key: 'secret',
    retryAfterMs: 3_000,
    holder: { name: 'secret-host', token: 1, heldMs: 1 },
  });

@Controller()
class Payments extends Counted {
  @Post('pay')
  @Idempotent()
  async pay() {
    return this.run();
  }

  @Post('uncompared')
  @Idempotent({ fingerprint: false })
  async uncompared() {
    return this.run();
  }

  @Post('plain')
  plain() {
    return this.run();
  }

  @Post('guarded')
  @UseGuards({ canActivate: () => Promise.reject(busy()) })
  guarded() {}

  @Post('filtered')
  @UseFilters(Verbose)
  filtered() {
    return this.run();
  }

  @Post('missing')
  @UseGuards(signIn)
  @UseFilters(Numbered)
  @Idempotent('missing', { onCrash: 'reject' })
  async missing() {
    await this.run();
    throw new NotFoundException();
  }
}

describe.each(['Express', 'Fastify'] as const)('on %s', (adapter) => {
  const start = async (parts: Partial<AppParts> = {}) =>
    (app = await HttpApp.start(adapter, { controllers: [Payments], ...parts }));

  describe('@Idempotent() on a class', () => {
    const headers = { 'X-Request-Key': key };
    beforeEach(() => start({ controllers: [Orders, Drafts] }));

    it.each([
      ['POST', '/orders/locked', /^\{"run":1\}$/],
      ['POST', '/orders/observable', /^\{"run":1\}$/],
      ['POST', '/orders/forwarded', /"forwarded":"[\w-]{43}"/],
      ['DELETE', '/orders/7/a', /"id":"7","part":"a","all":\{"id":"7"/],
    ])('runs %s %s every time without a key, and once with one', async (method, path, body) => {
      const [first] = await app.twice(path, { method });
      expect(first.text).toMatch(body);
      expectReplay((await app.twice(path, { method, headers }))[1]);
      expect(app.calls.count).toBe(3);
    });

    it.each([
      ['GET', '/orders'],
      ['POST', '/orders/manual'],
      ['DELETE', '/drafts/7/a'],
    ])('leaves %s %s alone', async (method, path) => {
      expect((await app.twice(path, { method, headers }))[1].text).toContain('"run":2');
    });

    it('yields to the decorator of a method, and names the missing header', async () => {
      expect(problemOf(await app.send('/orders/strict', { headers }))).toMatchObject({
        sent: 400,
        detail: expect.stringContaining('X-Other header'),
      });
    });

    it('rejects what cannot work', () => {
      expect(() => Idempotent()(class Service {})).toThrow('has no POST');
      expect(() => Idempotent({ name: 'orders' })(class extends Crud {})).toThrow('would share');
      expect(() => Idempotent('order', { required: false })).toThrow('only to a key that the client sends');
    });
  });

  describe('without a caller function', () => {
    it.each([
      ['/subscribe', 'id', 201],
      ['/subscribe', 'login', 422],
      ['/trial', 'id', 201],
      ['/own', 'id', 422],
      ['/own', 'login', 422],
    ])('does not give the result of %s to a user with another %s', async (path, field, status) => {
      await start({ controllers: [Subscriptions], providers: [Plans], idempotency: NO_CALLER });
      for (const own of await app.twice(path, as({ [field]: 'ann' }))) expect(own.text).toContain('"ann"');
      expect(await app.send(path, as({ [field]: 'bob' }))).toMatchObject({
        status,
        text: expect.not.stringContaining('"ann"'),
      });
      expect((await app.send(path)).text).not.toContain('"ann"');
    });
  });

  it("does not take the fallback of a caller function for a user, so a request and a job share a provider's record", async () => {
    const idempotency = {
      store: memoryIdempotencyStore(),
      caller: ({ user }: { user?: { id: string } }) => user?.id ?? 'guest',
    };
    await start({ controllers: [Subscriptions], providers: [Plans], idempotency });
    await app.send('/subscribe');
    expect(
      await app.nest
        .get(IdempotencyService)
        .inspect({ key: fingerprintOf(['pro']), operation: 'Plans.subscribe' }),
    ).toMatchObject({ state: 'done' });
  });

  describe('exception filters of the application', () => {
    it.each<[string, Partial<AppParts>]>([
      ['a tracker as APP_FILTER', { providers: [{ provide: APP_FILTER, useClass: Tracker }] }],
      ['a responding APP_FILTER', { providers: [{ provide: APP_FILTER, useClass: Verbose }] }],
      [
        'a tracker in useGlobalFilters()',
        { configure: (nest) => nest.useGlobalFilters(new Tracker(nest.getHttpAdapter())) },
      ],
    ])('%s sees 5xx errors, and the client gets the problem document', async (_title, parts) => {
      await start(parts);
      for (const error of [
        new UnfencedWriteError('secret'),
        new LeaseLostError('secret', { reason: 'expired' }),
        busy(),
      ]) {
        app.calls.failWith = error;
        const response = await app.send('/plain');
        expect(problemOf(response)).toMatchObject({ sent: error.statusCode, code: error.code });
        expect(response.text).not.toContain('secret');
        expect(response.headers['retry-after']).toBe(error.statusCode === 423 ? '3' : undefined);
      }
      expect(reported.slice(0, 2)).toEqual([expect.any(UnfencedWriteError), expect.any(LeaseLostError)]);
    });

    it.each(['/plain', '/guarded', '/filtered'])(
      'cannot leak a key or a host by sending the error: %s',
      async (path) => {
        await start({ configure: (nest) => nest.useGlobalFilters(new Verbose()) });
        app.calls.failWith = busy();
        const response = await app.send(path);
        expect(response.text).toContain('LOCK_TIMEOUT');
        expect(response.text).not.toContain('secret');
        expect(reported).toMatchObject([{ key: 'secret', cause: { message: busy().message } }]);
      },
    );

    it.each([
      ['an anonymous client', {}],
      ['a user', as({ id: 'ann' })],
    ])('replay the same failure to %s', async (_title, sent) => {
      await start();
      for (const response of await app.twice('/missing', sent))
        expect(response).toMatchObject({ status: 404, text: '{"incident":1}' });
      expect(app.calls.count).toBe(1);
    });

    it('show another user of a business key nothing of the failure', async () => {
      await start();
      await app.send('/missing', as({ id: 'ann' }));
      expect(await app.send('/missing', as({ id: 'bob' }))).toMatchObject({
        status: 422,
        text: expect.stringContaining('IDEMPOTENCY_KEY_REUSED'),
      });
    });
  });
});

describe('uploads', () => {
  const dest = mkdtempSync(join(tmpdir(), 'uploads-'));
  afterAll(() => rmSync(dest, { recursive: true }));
  const storage = {
    _handleFile: (
      _request: unknown,
      file: { stream: IncomingMessage },
      done: (error: null, info: object) => void,
    ) => void text(file.stream).then(({ length }) => done(null, { size: length })),
  };

  @Controller()
  class Imports extends Counted {
    @Post('disk')
    @UseInterceptors(FileInterceptor('file', { dest }))
    @Idempotent()
    async disk() {
      return this.run();
    }

    @Post('business')
    @UseInterceptors(FileInterceptor('file', { dest }))
    @Idempotent('import')
    async business() {
      return this.run();
    }

    @Post('external')
    @UseInterceptors(FileInterceptor('file', { storage }))
    @Idempotent()
    async external() {
      return this.run();
    }

    @Post('stream')
    @Idempotent()
    async stream(@Req() request: IncomingMessage & { file?: () => Promise<unknown> }) {
      await (request.file ? request.file() : text(request));
      return this.run();
    }

    @Post('digest')
    @Idempotent({ fingerprint: (request: IncomingMessage) => request.headers['content-digest'] })
    async digest(@Req() _request: unknown) {
      return this.run();
    }

    @Post('body')
    @Idempotent()
    async body(@Body() _body: unknown) {
      return this.run();
    }
  }

  function form(content: string) {
    const body = new FormData();
    body.set('account', '7');
    if (content) body.set('file', new Blob([content]), 'payouts.csv');
    return body;
  }
  const csv = (content: string) => new Blob([content || '-'], { type: 'text/csv' });
  /** The handler has begun before its read fails, so its retries stop. */
  const STOPPED = [500, 503, 503];
  const [COMPARED, REJECTED, IGNORED] = [
    [201, 201, 422, 422],
    [500, 500, 500],
    [201, 201, 201],
  ];

  it('compares a record of version 0.2 by file name and size, as that version did', async () => {
    app = await HttpApp.start('Express', { controllers: [Imports], idempotency: { caller: 'anybody' } });
    const compared = [[{}, {}, { account: '7' }], [['file', 'payouts.csv', 7, undefined]]];
    const fingerprint = fingerprintOf(compared).replace('1:', '2:');
    await app.nest
      .get(IdempotencyService)
      .runOnce({ key, operation: 'POST /disk' }, { fingerprint }, () => 'stored');
    const upload = async (content: string) => {
      const request = { method: 'POST', headers: { 'Idempotency-Key': key }, body: form(content) };
      return (await fetch(`${await app.nest.getUrl()}/disk`, request)).status;
    };
    expect([await upload('ann,100'), await upload('ann,1000'), await upload('')]).toEqual([201, 422, 422]);
    expect(app.calls.count).toBe(0);
  });

  it.each<[Adapter, string, object, (content: string) => FormData | Blob, number[]]>([
    ['Express', 'disk', {}, form, COMPARED],
    ['Express', 'business', {}, form, COMPARED],
    ['Express', 'external', {}, form, REJECTED],
    ['Express', 'stream', {}, csv, STOPPED],
    ['Express', 'digest', {}, csv, COMPARED],
    ['Express', 'body', {}, csv, IGNORED],
    ['Fastify', 'stream', {}, form, STOPPED],
    ['Fastify', 'body', { attachFieldsToBody: true }, form, COMPARED],
    ['Fastify', 'business-body', { attachFieldsToBody: true }, form, COMPARED],
    ['Fastify', 'body', { attachFieldsToBody: 'keyValues' }, form, COMPARED],
  ])(
    'on %s, /%s %j: the same file, another one, then none',
    async (adapter, path, options, bodyOf, expected) => {
      @Controller()
      class Batches extends Counted {
        @Post('business-body')
        @Idempotent('batch:<body.account.value>')
        async receive(@Body() body: object) {
          return { ...(await this.run()), fields: Object.keys(body) };
        }
      }
      const configure = (nest: INestApplication) => {
        if (adapter === 'Fastify') void (nest as NestFastifyApplication).register(multipart, options);
      };
      const providers = [{ provide: APP_FILTER, useClass: Tracker }];
      app = await HttpApp.start(adapter, { controllers: [Imports, Batches], providers, configure });
      const statuses = [];
      for (const content of ['ann,100', 'ann,100', 'bob,900', ''].slice(0, expected.length)) {
        const headers = { 'Idempotency-Key': key, 'Content-Digest': content, Connection: 'close' };
        const response = await fetch(`${await app.nest.getUrl()}/${path}`, {
          method: 'POST',
          headers,
          body: bodyOf(content),
        });
        statuses.push(response.status);
      }
      expect(statuses).toEqual(expected);
      const isRejected = expected === REJECTED || expected === STOPPED;
      expect(app.calls.count).toBe(isRejected ? 0 : 1);
      expect(String(reported[0]).includes('fingerprint:')).toBe(isRejected);
    },
  );
});
