import {
  type ArgumentsHost,
  type CallHandler,
  Catch,
  Controller,
  HttpException,
  type INestApplication,
  Post,
  Scope,
  UseFilters,
  UseInterceptors,
} from '@nestjs/common';
import { APP_FILTER, BaseExceptionFilter } from '@nestjs/core';
import {
  Idempotent,
  Locked,
  LockExceptionFilter,
  LockInterceptor,
  LockTimeoutError,
} from 'nestjs-distributed-lock';
import { LockTesting } from 'nestjs-distributed-lock/testing';
import { catchError, of, tap } from 'rxjs';

import type { HttpApp } from '../idempotent/http-adapters.js';
import { Applications, OF_ANN } from './applications.js';

@Controller()
class Shop {
  @Post('locked')
  @Locked('secret-key', { waitMs: 0 })
  async locked() {}

  @Post('once')
  @Idempotent({ caller: ({ user }) => user?.id })
  async once() {}
}

@Catch(HttpException)
class HttpFormat {
  catch(error: HttpException, host: ArgumentsHost) {
    host.switchToHttp().getResponse().status(error.getStatus()).send({ own: error.getResponse(), error });
  }
}

@Catch()
class AnyFormat extends HttpFormat {}

@Catch()
class Delegating extends BaseExceptionFilter {}

@Controller()
@UseFilters(HttpFormat)
class FilteredShop extends Shop {}

@Controller()
@UseFilters(LockExceptionFilter)
class ProblemShop extends Shop {}

@Controller({ scope: Scope.REQUEST })
class ScopedShop extends Shop {}

@Controller()
@UseInterceptors(LockInterceptor.for(() => 'outer', { waitMs: 0 }))
class EnclosedShop extends Shop {}

/** Records errors as an audit log does. */
class Audit {
  readonly #errors: unknown[] = [];
  readonly configure = (nest: INestApplication) => void nest.useGlobalInterceptors(this);

  get statuses() {
    return this.#errors.map((error) => (error instanceof HttpException ? error.getStatus() : 'fault'));
  }

  intercept(_context: unknown, next: CallHandler) {
    return next.handle().pipe(tap({ error: (error) => this.#errors.push(error) }));
  }
}

async function failuresOf(app: HttpApp) {
  await app.send('/once', OF_ANN);
  const responses = [
    await app.send('/once'),
    await app.send('/once', { ...OF_ANN, body: { other: true } }),
    await app.send('/once', { key: 'k' }),
    await LockTesting.unavailable(() => app.send('/locked')),
    await LockTesting.holdElsewhere('secret-key').then(() => app.send('/locked')),
  ];
  return responses.map(({ status, headers, text }) => ({
    status,
    mayRetry: 'retry-after' in headers,
    body: JSON.parse(text),
  }));
}

describe.each(['Express', 'Fastify'] as const)('httpExceptions, on %s', (adapter) => {
  const apps = new Applications(adapter);
  const options = { httpExceptions: true };
  const providing = (useClass: new () => object) => [{ provide: APP_FILTER, useClass }];
  const SETUPS = {
    'a global filter of HttpException': () =>
      apps.start([Shop], { options, configure: (nest) => nest.useGlobalFilters(new HttpFormat()) }),
    'a global catch-all filter': () =>
      apps.start([Shop], { options, configure: (nest) => nest.useGlobalFilters(new AnyFormat()) }),
    'an APP_FILTER': () => apps.start([Shop], { options, providers: providing(AnyFormat) }),
    'the filter of a controller': () => apps.start([FilteredShop], { options }),
    'a filter beside filter: false and convertErrors: false': () =>
      apps.start([Shop], {
        options: { ...options, filter: false, convertErrors: false },
        providers: providing(HttpFormat),
      }),
  };

  it.each(Object.entries(SETUPS))('gives %s our status and code, and keeps Retry-After', async (_, start) => {
    const failures = await failuresOf(await start());
    expect(failures.map(({ status, mayRetry, body }) => [status, mayRetry, body.own?.code])).toEqual([
      [400, false, 'IDEMPOTENCY_KEY_INVALID'],
      [422, false, 'IDEMPOTENCY_KEY_REUSED'],
      [500, false, 'LOCK_CONFIG_INVALID'],
      [503, true, 'STORE_UNAVAILABLE'],
      [423, true, 'LOCK_TIMEOUT'],
    ]);
    expect(JSON.stringify(failures)).not.toContain('secret-key');
  });

  it.each([Shop, ScopedShop])('shows the status of a 4xx error to the interceptors of %p', async (shop) => {
    const [audit, otherAudit] = [new Audit(), new Audit()];
    const failures = await failuresOf(await apps.start([shop], { options, configure: audit.configure }));
    expect(audit.statuses).toEqual([400, 422, 'fault', 'fault', 423]);

    const withoutOption = await apps.start([shop], { configure: otherAudit.configure });
    expect(await failuresOf(withoutOption)).toEqual(failures);
    expect(otherAudit.statuses).toEqual(Array(5).fill('fault'));
  });

  it.each([
    { busy: 'outer', seen: 423, status: 423, outcome: 'not-started' },
    { busy: 'secret-key', seen: 'fault', status: 503, outcome: 'unknown' },
  ])('reports $outcome through a LockInterceptor if $busy is busy', async ({ busy, seen, ...problem }) => {
    const audit = new Audit();
    const app = await apps.start([EnclosedShop], { options, configure: audit.configure });
    await LockTesting.holdElsewhere(busy);
    expect(JSON.parse((await app.send('/locked')).text)).toMatchObject(problem);
    expect(audit.statuses).toEqual([seen]);
  });

  it('lets an interceptor recover from an error of our class, and then sends no Retry-After', async () => {
    const intercept = (_context: unknown, next: CallHandler) =>
      next.handle().pipe(catchError((error) => of(error instanceof LockTimeoutError && error.key)));
    const app = await apps.start([Shop], {
      options,
      configure: (nest) => nest.useGlobalInterceptors({ intercept }),
    });
    await LockTesting.holdElsewhere('secret-key');
    const response = await app.send('/locked');
    expect(response).toMatchObject({ status: 201, text: 'secret-key' });
    expect(response.headers).not.toHaveProperty('retry-after');
  });

  it('keeps what interceptors set on an error, for outer interceptors and for the filter', async () => {
    type Traced = HttpException & { trace?: string[] };
    const tracing = (name: string) => ({
      intercept: (_context: unknown, next: CallHandler) =>
        next.handle().pipe(tap({ error: (error: Traced) => (error.trace = [...(error.trace ?? []), name]) })),
    });
    const filter = {
      catch: (error: Traced, host: ArgumentsHost) =>
        void host.switchToHttp().getResponse().status(error.getStatus()).send({ trace: error.trace }),
    };
    const app = await apps.start([Shop], {
      options,
      configure: (nest) =>
        nest.useGlobalInterceptors(tracing('outer'), tracing('inner')).useGlobalFilters(filter),
    });
    await LockTesting.holdElsewhere('secret-key');
    expect(await app.send('/locked')).toMatchObject({ status: 423, text: '{"trace":["inner","outer"]}' });
  });

  it('keeps the default body where no filter of the application sends one, and in other applications', async () => {
    const expected = await failuresOf(await apps.start([Shop]));
    expect(await failuresOf(await apps.start([Shop], { options }))).toEqual(expected);
    expect(await failuresOf(await apps.start([Shop], { options, providers: providing(Delegating) }))).toEqual(
      expected,
    );
    expect(
      await failuresOf(await apps.start([ProblemShop], { options, providers: providing(AnyFormat) })),
    ).toEqual(expected);
    expect(await failuresOf(await apps.start([FilteredShop]))).toEqual(expected);
  });
});
