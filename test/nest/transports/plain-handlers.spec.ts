import { once } from 'node:events';
import { setImmediate as nextIteration } from 'node:timers/promises';
import { inspect } from 'node:util';

import {
  Body,
  Catch,
  Controller,
  Injectable,
  Post,
  Sse,
  UseFilters,
  UseGuards,
  UseInterceptors,
  type ArgumentsHost,
  type CallHandler,
  type ExecutionContext,
} from '@nestjs/common';
import { BaseRpcContext, EventPattern, Server } from '@nestjs/microservices';
import { FileInterceptor } from '@nestjs/platform-express';
import {
  fingerprintOf,
  IdempotencyService,
  Idempotent,
  LockInterceptor,
  LockService,
  StoreUnavailableError,
} from 'nestjs-distributed-lock';
import { LockTesting } from 'nestjs-distributed-lock/testing';
import { defer, lastValueFrom, tap, timeout } from 'rxjs';

import { Calls, HttpApp, NO_CALLER, type AnyResponse } from '../idempotent/http-adapters.js';

let app: HttpApp;
let broker: Broker;
let log: unknown[];

class Broker extends Server {
  listen = (ready: () => void) => ready();
  close() {}
  on() {}
  unwrap = <T>() => this as unknown as T;
}

@Injectable()
class Billing {
  constructor(private readonly calls: Calls) {}

  @Idempotent()
  async subscribe(_plan: string) {
    return this.calls.run((run) => `run ${run}`);
  }
}

@Catch()
class Verbose {
  catch(error: Error, host: ArgumentsHost) {
    log.push(error);
    host
      .switchToHttp()
      .getResponse<AnyResponse>()
      .status(500)
      .send(`${error.stack} ${JSON.stringify(error)}`);
  }
}

const signIn = {
  canActivate(context: ExecutionContext) {
    const request = context.switchToHttp().getRequest<{ user: unknown; headers: { user?: string } }>();
    request.user = JSON.parse(request.headers.user ?? 'null');
    return true;
  },
};
const as = (user: object) => ({ headers: { user: JSON.stringify(user) } });
const unavailable = () => new StoreUnavailableError('secret', { cause: new Error('ECONNRESET') });
const intercept = (wrap: (next: CallHandler<unknown>) => ReturnType<CallHandler<unknown>['handle']>) =>
  UseInterceptors({ intercept: (_, next) => wrap(next) });

@Controller()
class Handlers {
  constructor(
    private readonly billing: Billing,
    private readonly locks: LockService,
    private readonly calls: Calls,
  ) {}

  book(key: string) {
    return this.locks.withLock(key, { waitMs: 0 }, () => log.push(key));
  }

  @EventPattern('paid')
  async paid(_event: object) {
    log.push(await nextIteration('handled'));
  }

  @EventPattern('transfer')
  async transfer(_event: object) {
    await this.book('debit');
    await this.book('secret');
  }

  @Post('after-a-failure')
  async afterFailure() {
    this.calls.failWith = new Error('timeout');
    await this.billing.subscribe('pro').catch(() => this.book('secret'));
  }

  @Post('subscribe')
  @UseGuards(signIn)
  subscribe() {
    return this.billing.subscribe('pro');
  }

  @Sse('events')
  @UseGuards(signIn)
  events() {
    return defer(() => this.billing.subscribe('pro'));
  }

  @Post('beside-a-payment')
  besidePayment() {
    return Promise.all([this.billing.subscribe('pro'), this.book('secret')]);
  }

  @Post('beside-a-waiting-call')
  besideWaiting() {
    return Promise.all([this.locks.withLock('other', () => this.calls.run(1)), this.book('secret')]);
  }

  @Post('slow')
  @intercept((next) => next.handle().pipe(timeout(1)))
  async slow() {
    await this.book('debit');
    await once(this.locks.runtime.lifecycle.closing, 'abort');
    await this.book('credit');
  }

  @Post('logged')
  @UseFilters(Verbose)
  @intercept((next) => next.handle().pipe(tap({ error: ({ message }: Error) => log.push(message) })))
  logged() {
    throw unavailable();
  }

  @Post('guarded')
  @UseFilters(Verbose)
  @UseGuards({ canActivate: () => Promise.reject(unavailable()) })
  guarded() {}

  @Post('intercepted')
  @UseFilters(Verbose)
  @UseInterceptors(LockInterceptor.for(() => 'secret', { waitMs: 0 }))
  intercepted() {}

  @Post('upload')
  @UseInterceptors(FileInterceptor('file'))
  @Idempotent({ caller: 'anybody' })
  async upload(@Body() body: object) {
    return body;
  }
}

beforeEach(async () => {
  log = [];
  broker = new Broker();
  app = await HttpApp.start('Express', {
    idempotency: NO_CALLER, // the tests of stored results are about having none
    controllers: [Handlers],
    providers: [Billing],
    configure: (nest) => void nest.connectMicroservice({ strategy: broker }),
  });
});
afterEach(async () => {
  await app.close();
  await LockTesting.reset();
});

const whileBusy = (path: string) =>
  app.nest.get(LockService).withLock(['secret', 'other'], () => app.send(path));

describe('a handler without decorators of this library', () => {
  it.each([
    ['the handler', () => broker.getHandlerByPattern('paid')!({})],
    [
      'handleEvent()',
      () => broker.handleEvent('paid', { pattern: 'paid', data: {} }, new BaseRpcContext([])),
    ],
  ])('has finished when a custom transport has awaited %s', async (_, deliver) => {
    await deliver();
    expect(log).toEqual(['handled']);
  });

  it.each(['/beside-a-payment', '/beside-a-waiting-call'])('does not report not-started %s', async (path) => {
    const proceed = app.calls.close();
    const { text } = await whileBusy(path);
    await app.calls.arrival();
    proceed();
    expect(JSON.parse(text)).toMatchObject({ status: 503, outcome: 'unknown' });
  });

  it('does not report not-started after a payment that failed halfway', async () => {
    expect((await whileBusy('/after-a-failure')).status).toBe(503);
  });

  it('does not report not-started after an effect, in a consumer that was started under a lock', async () => {
    const consume = async () => ({
      result: broker.transformToObservable(await broker.getHandlerByPattern('transfer')!({})),
    });
    const { result } = await app.nest.get(LockService).withLock('secret', consume);
    await expect(lastValueFrom(result)).rejects.toMatchObject({ code: 'LOCK_TIMEOUT', outcome: 'unknown' });
  });

  it('finishes during a shutdown, although an interceptor has stopped waiting for it', async () => {
    await app.send('/slow');
    await app.close();
    expect(log).toEqual(['debit', 'credit']);
  });
});

describe('an error', () => {
  it('is complete for interceptors, and for a filter that logs it', async () => {
    await app.send('/logged');
    expect(log).toMatchObject(['secret', { cause: { message: 'ECONNRESET' } }]);
    expect(inspect(log[1])).toContain('secret');
  });

  it.each(['/logged', '/guarded', '/intercepted'])('is redacted for the filter of %s', async (path) => {
    const { text } = await whileBusy(path);
    expect(text).toContain('not-started');
    expect(text).not.toContain('secret');
  });
});

describe('a stored result', () => {
  it.each([
    ['GET', '/events', 'id'],
    ['POST', '/subscribe', 'userId'],
  ])('of %s %s belongs to the user with that %s', async (method, path, field) => {
    const runs = [];
    for (const [iat, name] of ['ann', 'bob', 'ann'].entries())
      runs.push(/run \d/.exec((await app.send(path, { method, ...as({ [field]: name, iat }) })).text)?.[0]);
    expect(runs).toEqual(['run 1', 'run 2', 'run 1']);
  });

  it('of version 0.2 is not disclosed to a user without an id', async () => {
    const call = { key: fingerprintOf(['pro']), operation: 'Billing.subscribe' };
    await app.nest.get(IdempotencyService).runOnce(call, {}, () => 'of ann');
    expect((await app.send('/subscribe', as({ login: 'bob' }))).text).toContain('IDEMPOTENCY_RESULT_OMITTED');
    expect(app.calls.count).toBe(0);
  });

  it('of an upload is not replayed to a JSON request', async () => {
    const body = new FormData();
    body.set('file', new Blob(['ann,100']), 'payouts.csv');
    const headers = { 'Idempotency-Key': 'k' };
    expect((await fetch(`${await app.nest.getUrl()}/upload`, { method: 'POST', headers, body })).status).toBe(
      201,
    );
    expect((await app.send('/upload', { headers, body: { account: 7 } })).status).toBe(422);
  });
});
