import {
  BadRequestException,
  Catch,
  ConflictException,
  Controller,
  GoneException,
  HttpException,
  Logger,
  NotFoundException,
  Post,
  Res,
  UnprocessableEntityException,
  UseFilters,
  type ArgumentsHost,
  type ExceptionFilter,
} from '@nestjs/common';
import {
  Idempotent,
  IdempotencyInProgressError,
  IdempotencyService,
  toHttpException,
} from 'nestjs-distributed-lock';

import { Calls, describeOnEachAdapter, expectReplay, HttpApp, type AnyResponse } from './http-adapters.js';

class Declined extends HttpException {
  constructor(readonly reason: string) {
    super({ error: 'declined' }, 402);
  }
}

class PaymentRequired extends HttpException {
  constructor(readonly reason: string) {
    super({ error: 'declined' }, 402);
  }
}

class NoSuchInvoice extends NotFoundException {}

function respond(host: ArgumentsHost, status: number, body: object): void {
  const response = host.switchToHttp().getResponse<AnyResponse>();
  response.status(status).header('Content-Type', 'application/json').send(JSON.stringify(body));
}

@Catch(Declined)
class SendsReason implements ExceptionFilter<Declined> {
  catch(declined: Declined, host: ArgumentsHost): void {
    respond(host, declined.getStatus(), { reason: declined.reason });
  }
}

@Catch(NotFoundException)
class SendsNotFound implements ExceptionFilter {
  catch(error: NotFoundException, host: ArgumentsHost): void {
    respond(host, 404, { found: false, message: error.message });
  }
}

@Controller('payments')
class Payments {
  constructor(private readonly calls: Calls) {}

  @Post()
  @Idempotent()
  async pay(@Res({ passthrough: true }) response: AnyResponse): Promise<object> {
    response.header('Link', '</help>; rel="help"').header('Set-Cookie', 'a=1');
    return this.calls.run((run) => ({ run }));
  }

  @Post('filtered')
  @UseFilters(SendsReason, SendsNotFound)
  @Idempotent()
  async filtered(): Promise<object> {
    return this.calls.run((run) => ({ run }));
  }

  @Post('every')
  @Idempotent({
    finalErrors: {
      describe: (error) => (error as Error).message,
      revive: (stored) => new HttpException({ stored }, 418),
    },
  })
  async every(): Promise<object> {
    return this.calls.run((run) => ({ run }));
  }
}

function webhooks() {
  @Controller()
  class Webhooks {
    constructor(private readonly calls: Calls) {}

    @Post('default')
    @Idempotent('event', { sharedKey: true })
    async received(): Promise<object> {
      return this.calls.run((run) => ({ run }));
    }

    @Post('strict')
    @Idempotent('event', { sharedKey: true, onCrash: 'reject' })
    async strict(): Promise<object> {
      return this.calls.run((run) => ({ run }));
    }

    @Post('chosen')
    @Idempotent('event', {
      sharedKey: true,
      finalErrors: { describe: String, revive: () => new NotFoundException() },
    })
    async chosen(): Promise<object> {
      return this.calls.run((run) => ({ run }));
    }

    @Post('own-form')
    @Idempotent('event', {
      sharedKey: true,
      finalErrors: {
        describe: (error) => (error as HttpException).getResponse(),
        revive: (stored: { code: number }) => new HttpException(stored, stored.code),
      },
    })
    async ownForm(): Promise<object> {
      return this.calls.run((run) => ({ run }));
    }
  }
  return Webhooks;
}

describe.each(['Express', 'Fastify'] as const)('an error under a business key, on %s', (adapter) => {
  let app: HttpApp;
  let warnings: string[];
  beforeEach(async () => {
    app = await HttpApp.start(adapter, { controllers: [webhooks(), Payments] });
    warnings = [];
    jest.spyOn(Logger.prototype, 'warn').mockImplementation((text) => void warnings.push(String(text)));
  });
  afterEach(async () => {
    jest.restoreAllMocks();
    await app.close();
  });
  const statusAfter = async (error: Error | undefined, path: string) => {
    app.calls.failWith = error;
    return (await app.send(path, { key })).status;
  };

  it('is not stored if it is a 404, however often the event comes too early', async () => {
    for (let i = 0; i < 7; i += 1) expect(await statusAfter(new NoSuchInvoice(), '/default')).toBe(404);
    const [first, retry] = [await statusAfter(undefined, '/default'), await app.send('/default')];
    expect([first, retry.text, warnings]).toEqual([201, '{"run":8}', []]);
  });

  it("is stored if it is a 404 with onCrash: 'reject', and a stored 404 replays without that option", async () => {
    await statusAfter(new NotFoundException(), '/strict');
    expect([await statusAfter(undefined, '/strict'), await statusAfter(undefined, '/default')]).toEqual([
      404, 404,
    ]);
    expect([app.calls.count, warnings]).toEqual([1, [expect.stringContaining('finalErrors')]]);
  });

  it.each([402, 409, 410, 422])(
    'is stored with status %i, with one warning for the method',
    async (status) => {
      for (let i = 0; i < 2; i += 1) {
        await app.nest.get(IdempotencyService).forget('event');
        await statusAfter(new HttpException('no', status), '/default');
        expect(await statusAfter(undefined, '/default')).toBe(status);
      }
      expect([app.calls.count, warnings]).toEqual([
        2,
        [expect.stringMatching(/Webhooks.received.*finalErrors/)],
      ]);
    },
  );

  // Two routes with one key stand for the replicas of a deploy that adds or removes `finalErrors`.
  it.each([
    ['/own-form', '/default', { code: 402 }],
    ['/own-form', '/default', { status: 'declined' }],
    ['/own-form', '/default', { status: 200, response: {} }],
    ['/own-form', '/default', 'declined'],
    ['/default', '/own-form', { code: 402 }],
  ])('that %s has stored is no success on %s, which cannot read %j', async (first, retry, body) => {
    expect(await statusAfter(new HttpException(body, 402), first)).toBe(402);
    const { status, text } = await app.send(retry, { key });
    expect([status >= 400, JSON.parse(text).code, app.calls.count]).toEqual([
      true,
      'IDEMPOTENCY_RESULT_OMITTED',
      1,
    ]);
  });

  it.each(['/chosen', '/payments/filtered'])(
    'causes no warning with finalErrors or a client key: %s',
    async (path) => {
      await statusAfter(new NotFoundException(), path);
      expect([await statusAfter(undefined, path), warnings]).toEqual([404, []]);
    },
  );
});

const inProgress = new IdempotencyInProgressError('busy', { retryAfterMs: 1 });
const key = 'k1';

describeOnEachAdapter('a handler that throws', { controllers: [Payments] }, (app) => {
  const fail = async (error: Error, path = '/payments') => {
    app().calls.failWith = error;
    const first = await app().send(path, { key });
    app().calls.failWith = undefined;
    return [first, await app().send(path, { key })] as const;
  };

  it.each([
    ['402', new HttpException({ reason: 'declined' }, 402)],
    ['404', new NotFoundException('no such invoice')],
    ['409', new ConflictException({ code: 'PAID' })],
    ['410', new GoneException()],
    ['422', new UnprocessableEntityException(['amount', 'currency'])],
    ['402 of a class of its own', new PaymentRequired('no money')],
    ['402 with a text', new HttpException('declined', 402)],
    ['404 made of another error', new NotFoundException(new Error('secret'))],
  ])('%s is final, and is replayed with the replay headers', async (_what, error) => {
    const [first, second] = await fail(error);
    expect(first).toMatchObject({ status: error.getStatus(), headers: { 'idempotency-status': 'created' } });
    expect(second).toMatchObject({ status: first.status, text: first.text });
    expect(second.headers).toMatchObject({
      'content-type': first.headers['content-type'],
      'cache-control': 'no-store',
      link: '</help>; rel="help"',
    });
    expect(second.headers).not.toHaveProperty('set-cookie');
    expectReplay(second);
    expect(second.text).not.toContain('secret');
    expect(app().calls.count).toBe(1);
  });

  it.each([
    ['400', new BadRequestException()],
    ['401', new HttpException('', 401)],
    ['403', new HttpException('', 403)],
    ['429', new HttpException('', 429)],
    ['500', new HttpException('', 500)],
    ['502', new HttpException('', 502)],
    ['a mistake', new TypeError('a mistake')],
    ['409 of what is at work elsewhere', toHttpException(inProgress) as HttpException],
  ])('%s is not final, and the next request runs', async (_what, error) => {
    const [first, second] = await fail(error);
    expect(first.headers).not.toHaveProperty('idempotency-status');
    expect(second).toMatchObject({ status: 201, text: '{"run":2}' });
    expect(second.headers).not.toHaveProperty('idempotent-replayed');
  });

  it.each([
    ['a class of its own, with what it holds', new Declined('no money'), 402, '{"reason":"no money"}'],
    ['Nest itself', new NotFoundException('gone'), 404, '{"found":false,"message":"gone"}'],
    ['a class that extends one of Nest', new NoSuchInvoice('7'), 404, '{"found":false,"message":"7"}'],
  ])('replays what filters made of an exception of %s', async (_what, error, status, text) => {
    const [first, second] = await fail(error, '/payments/filtered');
    expect(first).toMatchObject({ status, text });
    expect(second).toMatchObject({ status, text });
    expectReplay(second);
    expect(app().calls.count).toBe(1);
  });

  it('lets "finalErrors" choose which errors are final', async () => {
    const [first, second] = await fail(new Error('timed out'), '/payments/every');
    expect(first).toMatchObject({ status: 500 });
    expect(second).toMatchObject({ status: 418, text: '{"stored":"timed out"}' });
    expect(app().calls.count).toBe(1);
  });
});
