import {
  Body,
  Catch,
  Controller,
  HttpException,
  Post,
  UseFilters,
  type ArgumentsHost,
  type ExceptionFilter,
  type INestApplication,
  type Provider,
  Scope,
} from '@nestjs/common';
import { APP_FILTER, BaseExceptionFilter } from '@nestjs/core';
import { FastifyAdapter } from '@nestjs/platform-fastify';
import { Test } from '@nestjs/testing';
import {
  Idempotent,
  isLockError,
  LeaseLostError,
  Locked,
  LockError,
  LockHttpException,
  LockTimeoutError,
  toHttpException,
} from 'nestjs-distributed-lock';
import { LockTesting } from 'nestjs-distributed-lock/testing';

const caught: unknown[] = [];
let runs = 0;

const send = (host: ArgumentsHost, status: number, body: object) =>
  void host.switchToHttp().getResponse().status(status).send(body);

/** Passes on an `HttpException`, and hides the rest. */
@Catch()
class Ordinary implements ExceptionFilter {
  catch(error: unknown, host: ArgumentsHost) {
    caught.push(error);
    if (error instanceof HttpException) send(host, error.getStatus(), { message: error.message, error });
    else send(host, 500, { message: 'Internal error' });
  }
}

@Catch(LockTimeoutError)
class OnlyBusy implements ExceptionFilter {
  catch(error: unknown, host: ArgumentsHost) {
    caught.push(error);
    send(host, 429, {});
  }
}

@Catch()
class Delegating extends BaseExceptionFilter {
  override catch(error: unknown, host: ArgumentsHost) {
    caught.push(error);
    super.catch(error, host);
  }
}

function controllerWith(...filters: (new () => ExceptionFilter)[]) {
  @Controller()
  @UseFilters(...filters)
  class Payments {
    @Post('pay')
    @Idempotent({ caller: 'anybody' })
    @Locked('secret', { waitMs: 0 })
    async pay(@Body() body: { lose?: boolean }) {
      runs += 1;
      if (body.lose) throw new LeaseLostError('secret', { reason: 'expired' });
      return { runs };
    }
  }
  return Payments;
}

interface Placement {
  global?: ExceptionFilter[];
  local?: (new () => ExceptionFilter)[];
  providers?: Provider[];
  filter?: boolean;
  convertErrors?: boolean;
}

describe.each(['Express', 'Fastify'])('on %s', (adapter) => {
  let app: INestApplication;

  async function start({ global = [], local = [], providers = [], ...module }: Placement) {
    caught.length = runs = 0;
    const compiled = await Test.createTestingModule({
      imports: [LockTesting.module(module)],
      controllers: [controllerWith(...local)],
      providers,
    }).compile();
    const options = { logger: false as const, forceCloseConnections: true };
    app =
      adapter === 'Fastify'
        ? compiled.createNestApplication(new FastifyAdapter({ forceCloseConnections: true }), options)
        : compiled.createNestApplication(options);
    await app.useGlobalFilters(...global).listen(0, '127.0.0.1');
  }
  afterEach(() => app.close());

  async function pay(body: object = {}) {
    const headers = { 'Idempotency-Key': 'a', 'Content-Type': 'application/json' };
    const init = { method: 'POST', headers, body: JSON.stringify(body) };
    const response = await fetch(`${await app.getUrl()}/pay`, init);
    return { status: response.status, headers: response.headers, text: await response.text() };
  }

  const placements: [string, Placement][] = [
    ['useGlobalFilters()', { global: [new Ordinary()] }],
    ['@UseFilters()', { local: [Ordinary] }],
    ['APP_FILTER', { filter: false, providers: [{ provide: APP_FILTER, useClass: Ordinary }] }],
    [
      'a request-scoped APP_FILTER',
      { providers: [{ provide: APP_FILTER, useClass: Ordinary, scope: Scope.REQUEST }] },
    ],
  ];

  it.each(placements)(
    'an ordinary filter in %s sends 423 and 422, and neither is stored',
    async (_, placement) => {
      await start(placement);
      const release = await LockTesting.holdElsewhere('secret');
      const busy = await pay();
      expect(busy.status).toBe(423);
      expect(busy.headers.get('retry-after')).toMatch(/^\d+$/);
      expect(JSON.parse(busy.text).message).toMatch(/^Another request is using the same resource/);
      expect(busy.text).not.toContain('secret');
      await release();
      expect(await pay()).toMatchObject({ status: 201, text: '{"runs":1}' });
      expect(await pay({ other: 1 })).toMatchObject({ status: 422 });
      expect(await pay()).toMatchObject({ status: 201, text: '{"runs":1}' });
    },
  );

  it.each(placements)(
    'with convertErrors: false, a filter in %s gets the plain error',
    async (_, placement) => {
      await start({ ...placement, convertErrors: false });
      await LockTesting.holdElsewhere('secret');
      const { status, headers } = await pay();
      expect([status, headers.get('retry-after')]).toEqual([500, null]);
      expect(
        caught.map((error) => [error instanceof LockTimeoutError, String(error).includes('secret')]),
      ).toEqual([[true, false]]);
    },
  );

  it('keeps the constructor of the error, and has the members of the result of toHttpException()', async () => {
    await start({ filter: false, global: [new Ordinary()] });
    await LockTesting.holdElsewhere('secret');
    const { text } = await pay();
    const [error] = caught as [LockHttpException];
    const { problem, headers } = toHttpException(error)!;
    expect(error.constructor).toBe(LockTimeoutError);
    expect([error instanceof LockHttpException, error.problem, error.headers]).toEqual([
      true,
      problem,
      headers,
    ]);
    expect(text).not.toMatch(/"problem"|"headers"/);
  });

  it('keeps our classes, properties and functions working inside that filter', async () => {
    await start({ global: [new Ordinary()] });
    await LockTesting.holdElsewhere('secret');
    await pay();
    const [error] = caught;
    const types = [HttpException, LockTimeoutError, LockError, LeaseLostError];
    expect(types.map((type) => error instanceof type)).toEqual([true, true, true, false]);
    expect(isLockError(error)).toBe(true);
    expect(error).toMatchObject({
      name: 'LockTimeoutError',
      code: 'LOCK_TIMEOUT',
      outcome: 'not-started',
      statusCode: 423,
      key: 'secret',
      cause: { message: expect.stringContaining('secret') },
    });
    expect(toHttpException(error)?.message).toBe((error as Error).message);
  });

  it('does not convert a server error, which the filter should report', async () => {
    await start({ global: [new Ordinary()] });
    await pay({ lose: true });
    expect(caught.map((error) => error instanceof HttpException)).toEqual([false]);
  });

  it('gives a filter for one of our classes the unconverted error', async () => {
    await start({ global: [new Ordinary(), new OnlyBusy()] });
    await LockTesting.holdElsewhere('secret');
    expect(await pay()).toMatchObject({ status: 429 });
    expect(caught.map((error) => error instanceof HttpException)).toEqual([false]);
  });

  it('sends the problem document if the filter leaves the response to Nest', async () => {
    await start({ local: [Delegating] });
    await LockTesting.holdElsewhere('secret');
    const { status, headers } = await pay();
    expect([status, headers.get('content-type')]).toEqual([423, expect.stringContaining('problem+json')]);
    expect(caught).toEqual([expect.any(HttpException)]);
  });
});
